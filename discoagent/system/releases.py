"""Warns if a process imports files of another release than the one that it has loaded.

This module uses no other module of ours, because those may belong to either release. Later releases
call the `warn_if_mixed` that a process has already loaded, so its path and signature must stay.
"""

import logging
import sys
from contextlib import suppress

_has_warned = False


def warn_if_mixed() -> None:
    """Log one warning if the installed version is no longer the loaded one. Never raises."""
    global _has_warned  # noqa: PLW0603 - once for each process
    with suppress(Exception):
        loaded = sys.modules["discoagent"]
        spec = loaded.__spec__
        if _has_warned or spec is None or spec.loader is None:
            return
        # Unlike a path, this works in zip files and bundles. Nuitka's loader lacks `get_code`,
        # which skips the check; its `exec_module` would replace the loaded package.
        code = spec.loader.get_code(spec.name)  # type: ignore[attr-defined]
        installed = dict(vars(loaded))
        exec(code, installed)  # noqa: S102 - our own `__init__.py`
        if installed["__version__"] != loaded.__version__:
            _has_warned = True
            logging.getLogger("discoagent.client").warning(
                "this process has loaded discoagent %s, but its files are now those of %s, so "
                "calls may fail: restart the program, including a master process such as "
                "gunicorn's; a SIGHUP is not enough",
                loaded.__version__,
                installed["__version__"],
            )
