"""Manager services: writer, dispatcher, control plane, certificates, roles and log broker.

These run the I/O around the pure planners in `plan`.
"""
