"""The client for asyncio, whose public names are in `discoagent.aio`.

Many modules are also the source of their twins in `discoagent.client._sync`. See `../README.md`.
"""

from discoagent.system.releases import warn_if_mixed

warn_if_mixed()
