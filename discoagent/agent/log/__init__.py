"""What the agent logs about the protocol.

effects  the replica's effects, and refused peers and messages
states   state changes of peers, and an overload of this agent
"""
