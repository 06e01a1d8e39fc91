"""The other agents: discovery, reachability, acknowledgements, and validation of their entries.

`peers.py` is the subsystem, and builds the other parts.
"""
