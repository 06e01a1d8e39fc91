"""Keeps optional parts of the standard library out of our programs.

Only a program may do that, never a library: it changes the whole process.
"""

import sys
from importlib.util import find_spec

COMPRESSORS = ("_bz2", "_lzma", "_zstd")  # `shutil` only tries to import them


def leave_out_libraries() -> None:
    """Hide modules that map libraries which a door does not need. It spares those already loaded.

    Call it before the first import of `hashlib`. `ssl` works without any of them.
    """
    hide(*COMPRESSORS, "_uuid")
    if _has_own_hashes():
        hide("_hashlib")  # it maps OpenSSL's libcrypto


def hide(*modules: str) -> None:
    """Make each import of these modules fail, unless they are loaded."""
    for module in modules:
        sys.modules.setdefault(module, None)  # type: ignore[arg-type]


def _has_own_hashes() -> bool:
    """Return whether all hashes exist without OpenSSL. Some builds of Python lack them."""
    return all(map(find_spec, ("_md5", "_sha1", "_sha2", "_sha3", "_blake2")))
