"""The client for threads, whose public names are in `discoagent.client`.

`connection.py`, `keeper.py`, `threads.py` and `watch.py` are written by hand. The other files are
made from those of `discoagent.client._async` by `tests/tools/unasync.py`. So each method is written
once, and a blocking program needs neither asyncio nor a thread with an event loop.
"""
