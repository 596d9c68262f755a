"""Defects of stock pysyncobj 0.3.17, each reproduced on it and shown to be absent from swarmpy's core.

`harness.py` provides a scripted clock, random source and FIFO links. `stock.py` and `ours.py` adapt the two
implementations. Every scenario has two tests. The stock one asserts that the defect exists, so it documents
the override and fails if the premise becomes false.
"""
