"""Other datacenters: the views of their data, and the gateway that connects them.

`datacenters.py` is the subsystem. It builds the other parts on first use.
"""
