"""`intern` returns one object for equal names, and lets go of names that are no longer used."""

import sys
from collections.abc import Callable
from functools import lru_cache

NAMES_KEPT = 8_192

# Early versions of Python 3.12 never free an interned string, and topics have ever new names.
_MAY_LEAK = sys.version_info[:2] == (3, 12)

intern: Callable[[str], str] = lru_cache(NAMES_KEPT)(str) if _MAY_LEAK else sys.intern
