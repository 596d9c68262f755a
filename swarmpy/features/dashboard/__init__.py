"""The dashboard at an address of the cluster: its sessions, and the web server that each manager runs."""
