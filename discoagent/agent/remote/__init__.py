"""Other datacenters: the views of their data, and the gateway that connects them.

`datacenters.py` is the subsystem. It loads the other modules on first use.
"""
