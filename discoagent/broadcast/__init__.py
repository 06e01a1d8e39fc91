"""Messages on topics, within one datacenter. Pure: commands and the time in, values out.

`README.md` has the protocol. `agent/broadcast` drives it through `exchange.py`.
"""
