"""The client for asyncio, whose public names are in `discoagent.aio`.

`client.py`, `handles.py`, `operating.py` and `registering.py` are also the source of their twins in
`discoagent.client._sync`.
"""

from discoagent.system.releases import warn_if_mixed

warn_if_mixed()
