"""The machine that a node runs on: installing the service, and checking that the machine is fit for it.

`installation` and `checks` decide, as pure functions. `probe` reads the machine and `changes` writes to it.
The package uses the standard library only, because the command line imports it.
"""
