"""The agent's part of broadcasts. `discoagent/broadcast/README.md` has the protocol.

messaging   the subsystem; it builds the driver on first use
driver      the clock, the messages between agents, and the share of the time
streams     the rows for each listener's connection, by its credit
revocation  ends the listeners that a reloaded policy forbids
pause_file  the file in which a stopping agent leaves the state of its listeners
"""
