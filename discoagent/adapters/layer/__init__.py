"""The parts of the channel layer in `adapters/channels.py`. None of them imports Channels.

envelopes   the messages between processes, and the names of their topics
mailboxes   the channels and groups of this process
jobs        passes a message for a name without `!` to one of its readers
station     all of that for one process, with its listener and its threads
"""
