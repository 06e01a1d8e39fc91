"""Finds the instances of a service that have a tag, in any letter case. Pure."""

from array import array
from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate


class Tags:
    """The tags of a list of instances. Its methods take tags in lower case.

    They are the lines of one text. That is quickly made after each change, even of thousands of
    tags that nobody asks for, and takes a fraction of the memory of a dict.
    """

    def __init__(self, of_each: Iterable[Iterable[str]]) -> None:
        parts = ["\n".join(("", *tags, "")).lower() for tags in of_each]
        self._text = "".join(parts)
        self._ends = array("Q", accumulate(map(len, parts)))

    def __len__(self) -> int:
        return len(self._text)

    def places(self, tag: str) -> list[int]:
        """Return the indexes of the instances that have a tag."""
        found: list[int] = []
        line, begin = f"\n{tag}\n", 0
        while tag and "\n" not in tag and (at := self._text.find(line, begin)) >= 0:
            found.append(bisect_right(self._ends, at))
            begin = self._ends[found[-1]]
        return found

    def has_longer(self, end: str) -> bool:
        """Return whether a tag has a dot, and these labels behind it."""
        return "\n" not in end and f".{end}\n" in self._text
