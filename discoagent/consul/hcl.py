"""A reader of HCL 1, the language of Consul's files. Its time is linear in the length of the text.

`key { }` and `key = { }` are the same, and `key "label" { }` is `key { label { } }`. Blocks and
lists that are given several times under one key become one list; of other values the last counts.
"""

import re
from typing import Any

from discoagent.consul.go_strings import unescaped
from discoagent.errors import shorten

NESTING_MAX = 32  # levels of blocks, labels and lists
NUMBER_LENGTH_MAX = 64  # characters

_BLANK = re.compile(r"(?:[ \t\r\n]++|(?:#|//)[^\n]*+|/\*.*?\*/)*", re.DOTALL)
_NAME = re.compile(r"[^\W\d][\w.-]*+")
_NUMBER = re.compile(r"-?\.?[0-9](?:[eE][-+]|[\w.])*", re.ASCII)
_INTEGER = re.compile(r"-?(?:0[xX][0-9A-Fa-f]+|(?P<octal>0)[0-7]*|[1-9][0-9]*)")
_FLOAT = re.compile(r"-?(?=.*[.eE])[0-9]*\.?[0-9]*(?:[eE][-+]?[0-9]+)?")
_PLAIN_TEXT = re.compile(r'(?:[^"\\\n$]++|\\.|\$(?!\{))*')
_BRACE = re.compile(r"[{}]")
_HEREDOC = re.compile(r"<<(-?)(\w++)\r?\n")


class HclError(ValueError):
    """A text is not HCL 1; `line` counts from 1."""

    def __init__(self, line: int, cause: str) -> None:
        super().__init__(f"line {line}: {cause}")
        self.line = line
        self.cause = cause


class Block(dict[str, Any]):
    """The keys and values of a block, and the line on which it begins."""

    __slots__ = ("line",)

    def __init__(self, line: int) -> None:
        self.line = line

    def add(self, key: str, value: object) -> None:
        """Set a key, or add to the blocks or the list that it has."""
        former = self.get(key)
        if isinstance(former, Block | list) and isinstance(value, Block | list):
            values = self[key] = former if isinstance(former, list) else [former]
            values += value if isinstance(value, list) else [value]
        else:
            self[key] = value


def parse(text: str) -> Block:
    """Return the keys and values of a text. Raises HclError."""
    return _Reader(text).whole()


class _Reader:
    """A recursive-descent parser. Between its steps, it stands after blanks and comments."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._line = 1

    def whole(self) -> Block:
        self._pass(0)
        block = Block(1)
        while self._at < len(self._text):
            self._item(block, 0)
        return block

    def _pass(self, end: int) -> None:
        """Go on to `end`, and over the blanks and comments there."""
        end = _end_of(_BLANK, self._text, end)
        self._line += self._text.count("\n", self._at, end)
        self._at = end
        if self._sees("/*"):
            raise HclError(self._line, "this comment has no */")

    def _sees(self, mark: str) -> bool:
        return self._text.startswith(mark, self._at)

    def _take(self, mark: str) -> bool:
        seen = self._sees(mark)
        if seen:
            self._pass(self._at + len(mark))
        return seen

    def _expected(self, what: str) -> HclError:
        """Return an error that quotes one character only: Consul's settings have secrets."""
        found = repr(self._text[self._at]) if self._at < len(self._text) else "the end of the file"
        return HclError(self._line, f"expected {what}, not {found}")

    def _deeper(self, depth: int) -> int:
        if depth >= NESTING_MAX:
            raise HclError(self._line, f"is nested more than {NESTING_MAX} levels deep")
        return depth + 1

    def _item(self, block: Block, depth: int) -> None:
        key = self._key("a key")
        block.add(key, self._value(depth) if self._take("=") else self._labelled(key, depth))
        self._take(",")

    def _key(self, expected: str) -> str:
        if self._sees('"'):
            return self._string()
        name = _NAME.match(self._text, self._at)
        if name is None:
            raise self._expected(expected)
        self._pass(name.end())
        return name[0]

    def _labelled(self, key: str, depth: int) -> Block:
        if self._sees("{"):
            return self._block(self._deeper(depth))
        block = Block(self._line)
        label = self._key(f"= or {{ after {shorten(key)}")
        block[label] = self._labelled(key, self._deeper(depth))
        return block

    def _block(self, depth: int) -> Block:
        block = Block(self._line)
        self._take("{")
        while not self._take("}"):
            if self._at == len(self._text):
                raise HclError(block.line, "this { has no }")
            self._item(block, depth)
        return block

    def _list(self, depth: int) -> list[Any]:
        values = []
        while not self._take("]"):
            values.append(self._value(depth))
            if not self._take(",") and not self._sees("]"):
                raise self._expected("a comma or ]")
        return values

    def _value(self, depth: int) -> object:
        if self._sees('"'):
            return self._string()
        if self._sees("{"):
            return self._block(self._deeper(depth))
        if self._take("["):
            return self._list(self._deeper(depth))
        if self._sees("<<"):
            return self._heredoc()
        if number := _NUMBER.match(self._text, self._at):
            return self._number(number[0])
        name = _NAME.match(self._text, self._at)
        if name is None or name[0] not in ("true", "false"):
            raise self._expected('a value, such as "a text in double quotes"')
        self._pass(name.end())
        return name[0] == "true"

    def _number(self, word: str) -> int | float:
        if len(word) > NUMBER_LENGTH_MAX:
            raise HclError(self._line, f"a number has more than {NUMBER_LENGTH_MAX} characters")
        integer = _INTEGER.fullmatch(word)
        if integer is None and not _FLOAT.fullmatch(word):
            raise HclError(self._line, "this value is not a number; put a text in double quotes")
        self._take(word)
        return int(word, 8 if integer["octal"] else 0) if integer else float(word)

    def _string(self) -> str:
        """Read a quoted string. What stands in `${ }` stays as it is, also quotes and escapes."""
        text, at, pieces = self._text, self._at + 1, []
        while True:
            end = _end_of(_PLAIN_TEXT, text, at)
            try:
                pieces.append(unescaped(text[at:end]))
            except ValueError as error:
                raise HclError(self._line, str(error)) from None
            if text.startswith('"', end):
                self._pass(end + 1)
                return "".join(pieces)
            if not text.startswith("${", end):
                raise HclError(self._line, 'this string has no closing " in its line')
            at = self._after_braces(end)
            pieces.append(text[end:at])

    def _after_braces(self, start: int) -> int:
        depth = 0
        for brace in _BRACE.finditer(self._text, start):
            depth += 1 if brace[0] == "{" else -1
            if depth == 0:
                return brace.end()
        raise HclError(self._line, "the ${ in this string has no }")

    def _heredoc(self) -> str:
        """Read lines up to the marker. After `<<-` they lose its indentation, if all have that."""
        start = _HEREDOC.match(self._text, self._at)
        if start is None:
            raise self._expected("a word and the end of the line after <<")
        at, lines = start.end(), list[str]()
        while at < len(self._text):
            end = self._text.find("\n", at) + 1 or len(self._text)
            line, at = self._text[at:end], end
            if line.lstrip().rstrip("\r\n") == start[2]:
                self._pass(end)
                indent = line[: line.index(start[2])]
                if not start[1]:
                    return "".join(lines) + indent
                cut = len(indent) if all(it.startswith(indent) for it in lines) else 0
                return "".join(it[cut:] for it in lines)
            lines.append(line)
        raise HclError(self._line, f"this heredoc has no line {shorten(start[2])} at its end")


def _end_of(pattern: re.Pattern[str], text: str, at: int) -> int:
    match = pattern.match(text, at)
    return match.end() if match else at
