"""Stack deployment: its route, the requests to nodes before it is planned, and carrying out its steps."""
