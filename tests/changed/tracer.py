"""Marks each executed line of the package's functions in a memory map, which survives a kill.

While `record.py` runs, child processes load a copy of this file as their `sitecustomize`.
"""

import marshal
import mmap
import os
import sys

VARIABLE = "TRACED_LINES"  # the path of the map; the file `LAYOUT` is beside it
LAYOUT = "layout"  # the offset and the length of each source file in the map, by its path
TOOL = 4  # an id of `sys.monitoring` that has no assigned use
CO_OPTIMIZED = 1  # the flag of a function's code
LINE, PY_START = sys.monitoring.events.LINE, sys.monitoring.events.PY_START


class Tracer:
    """Traces this process. Each line costs one callback, until `take`."""

    def __init__(self, path):
        with open(os.path.join(os.path.dirname(path), LAYOUT), "rb") as file:
            self._layout = marshal.load(file)
        with open(path, "r+b") as file:
            self._map = mmap.mmap(file.fileno(), 0, trackfd=False)  # tests count descriptors
        self._executed = {}
        sys.monitoring.use_tool_id(TOOL, "lines")
        sys.monitoring.register_callback(TOOL, PY_START, self._on_start)
        sys.monitoring.register_callback(TOOL, LINE, self._on_line)
        sys.monitoring.set_events(TOOL, PY_START)

    def _on_start(self, code, _):
        if code.co_flags & CO_OPTIMIZED and code.co_filename in self._layout:
            sys.monitoring.set_local_events(TOOL, code, LINE)
        return sys.monitoring.DISABLE

    def _on_line(self, code, number):
        offset, length = self._layout[code.co_filename]
        if number < length:
            self._map[offset + number] = 1
        self._executed[id(code)] = code
        return sys.monitoring.DISABLE

    def take(self):
        """Return the map, which child processes share, and begin with an empty one."""
        marks, self._map[:] = self._map[:], bytes(len(self._map))
        while self._executed:
            _, code = self._executed.popitem()
            for events in (0, LINE):  # this enables its lines again
                sys.monitoring.set_local_events(TOOL, code, events)
        return marks


if __name__ == "sitecustomize" and os.access(os.environ.get(VARIABLE, ""), os.W_OK):
    Tracer(os.environ[VARIABLE])
