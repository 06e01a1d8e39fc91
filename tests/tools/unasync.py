"""Makes the blocking half of the client's methods out of the awaited one.

    python -m tests.tools.unasync    # after a change of one of the sources

The files of `SOURCES` are written by hand in `discoagent/client/_async`; those of the same name in
`_sync` are made from them. Where threads and tasks really differ, in `connection.py`, `keeper.py`
and `watch.py`, both halves are written by hand.
"""

import re
import subprocess
import sys
from pathlib import Path

CLIENT = Path(__file__).resolve().parents[2] / "discoagent" / "client"
SOURCES = (
    "broadcasting.py",
    "changes.py",
    "client.py",
    "handles.py",
    "operating.py",
    "polling.py",
    "registering.py",
    "resolver.py",
)

RULES = [
    (re.compile(pattern, re.MULTILINE), replacement)
    for pattern, replacement in (
        (r"^ *@uncancelled\n", ""),  # nothing cancels a thread
        (r"^    async def track_or_draft\(.*\n(?: {8}.*\n|\n)+", ""),  # only asyncio servers use it
        (r", uncancelled\b", ""),
        (r"\basync (def|for|with)\b", r"\1"),
        (r"(?<![\w)\]])\(await ([\w.]+\((?:[^()]|\([^()]*\))*\))\)", r"\1"),  # (await f()).x
        (r"\bawait ", ""),
        (r"^import asyncio\n", ""),
        (r"\basyncio\.sleep\b", "time.sleep"),
        (r"Async(?=[A-Z])", ""),  # AsyncDisco, AsyncIterator
        (r"\b_async\b", "_sync"),
        (r"for the tasks of one event loop", "for all threads of a process"),
        (r"^ *When its event loop is closed(?:.+\n)+\n", ""),  # a paragraph
        (r"^ *It is in place once it has been awaited(?:.+\n)+\n", ""),
        (r"\bto this task\b", "to this thread"),
    )
]


def made(name: str) -> str:
    """Return the text that a file of `_sync` should have."""
    text = (CLIENT / "_async" / name).read_text(encoding="utf-8")
    for pattern, replacement in RULES:
        text = pattern.sub(replacement, text)
    text = f"# Made from _async/{name} by tests/tools/unasync.py.\n{text}"
    path = CLIENT / "_sync" / name
    return ruff(ruff(text, path, "check", "--select=I", "--fix"), path, "format")


def ruff(text: str, path: Path, *arguments: str) -> str:
    """Sort imports or wrap lines, as the rest of the project has them."""
    command = [sys.executable, "-m", "ruff", *arguments, "--quiet", "-", "--stdin-filename"]
    return subprocess.run(
        [*command, str(path)], input=text, capture_output=True, text=True, check=True
    ).stdout


def stale() -> list[str]:
    """Return the names of the files that are not what their sources would make of them."""
    return [
        name
        for name in SOURCES
        if (CLIENT / "_sync" / name).read_text(encoding="utf-8") != made(name)
    ]


if __name__ == "__main__":
    for source in SOURCES:
        (CLIENT / "_sync" / source).write_text(made(source), encoding="utf-8")
