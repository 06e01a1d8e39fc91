"""The memory of this process."""

from contextlib import suppress
lazy import ctypes  # small clusters do not need its memory


def return_free_memory() -> None:
    """Return the free pages within the heap to the kernel (malloc_trim(3)); glibc holds them."""
    with suppress(ImportError, OSError, AttributeError):  # no descriptor is left, or no glibc
        ctypes.CDLL(None).malloc_trim(0)
