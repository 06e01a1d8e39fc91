"""The protocol between datacenters: views of remote entries, through gateways. Pure.

`README.md` has the rules. The shell and the simulator drive only `federation.Federation`.
"""
