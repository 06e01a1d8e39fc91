"""Presence over Phoenix's channel protocol, version 2.0.0, for any server of WebSockets.

`manual/http.md` specifies the protocol. `adapters.phoenix` and the HTTP door serve it.

frames    reads requests, and writes replies and pushes
faults    bounded warnings about what fails on the server's side
topics    one watch for each topic, with its state and diffs, shared by all sockets
metas     tracks the metas of a channel
turns     the order in which the requests of a crowd are worked on
hub       what all sockets of a server share
outbox    the frames that one socket has not sent yet
session   one socket: its requests and its channels
"""
