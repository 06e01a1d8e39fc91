"""Consul's `?filter=` language, which selects rows of an answer by paths in their JSON.

The shape of the rows decides what is valid, so a mistake is an error even if there is no row:

    parse('Meta.env == prod', {"Port": int, "Tags": [str], "Meta": MapOf(str)})
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

lazy import re2

from discoagent.consul.go_strings import unescaped
from discoagent.errors import FilterError, shorten
from discoagent.model.filters import DEPTH_MAX, Token, check_length
from discoagent.system.extras import missing
from discoagent.system.late_reads import guarded

PATTERN_SIZE_MAX = 2_000  # RE2's instructions, for all patterns: the work for each byte of a text
PATTERN_MEMORY = 512 * 1024  # bytes for one pattern; also ends the compilation of a huge one


class MapOf(NamedTuple):
    """The shape of an object with any keys."""

    values: Any


type Shape = type | MapOf | Mapping[str, Any] | Sequence[Any]
"""`str`, `int`, `bool`, `[shape]` for a list, `{name: shape}` for an object, or `MapOf(shape)`."""

Test = Callable[[Any], bool]

_TOKEN = re.compile(
    r"""(?P<text>"(?>(?:[^"\\]++|\\.)*)"|`[^`]*+`)
      | (?P<number>-?(?:0|[1-9][0-9]*+)(?>(?:\.[0-9]++)?)(?!\w))
      | (?P<word>[A-Za-z]\w*+(?>(?:\.[A-Za-z]\w*+)*))
      | (?P<mark>==|!=|[()\[\].])
      | (?P<space>\s++)""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
# Each with its positive form, and whether it negates that.
_OPERATORS: Mapping[tuple[str, ...], tuple[str, bool]] = {
    ("==",): ("==", False),
    ("!=",): ("==", True),
    ("contains",): ("contains", False),
    ("not", "contains"): ("contains", True),
    ("matches",): ("matches", False),
    ("not", "matches"): ("matches", True),
    ("is", "empty"): ("is not empty", True),
    ("is", "not", "empty"): ("is not empty", False),
}
_BOOLEANS = dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True)
_BOOLEANS |= dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False)


def parse(expression: str, shape: Shape) -> Test:
    """Return the test for rows of this shape; all pass an empty filter. Raises InvalidRequest."""
    check_length(expression)
    return _Parser(expression, shape).whole() if expression else lambda _: True


class _Term(NamedTuple):
    """A selector or a value. Only the operator after it tells which a bare word is."""

    first: Token
    parts: list[str]

    @property
    def text(self) -> str:
        return ".".join(self.parts)


class _Parser:
    """A recursive-descent parser that turns an expression directly into a test."""

    def __init__(self, expression: str, shape: Shape) -> None:
        self._expression = expression
        self._shape = shape
        self._tokens = self._cut()
        self._next = 0
        self._pattern_size = 0

    def whole(self) -> Test:
        """Return the test for the whole expression."""
        test = self._either(0)
        if self._token.kind != "end":
            raise self._error(f"expected `and`, `or` or the end, not {self._token}")
        return test

    def _cut(self) -> list[Token]:
        tokens, at = [], 0
        while at < len(self._expression):
            match = _TOKEN.match(self._expression, at)
            if match is None:
                rest = shorten(self._expression[at:])
                advice = 'put a value in "double quotes", and a key as in Meta["a-b"]'
                raise self._error(f"cannot read {rest}; {advice}", at)
            if match.lastgroup != "space":
                tokens.append(Token(str(match.lastgroup), match[0], at))
            at = match.end()
        return [*tokens, Token("end", "", at)]

    @property
    def _token(self) -> Token:
        return self._tokens[self._next]

    def _sees(self, *texts: str) -> bool:
        return tuple(it.text for it in self._tokens[self._next : self._next + len(texts)]) == texts

    def _take(self, *texts: str) -> bool:
        """Consume the next words or marks if they are these, in this order."""
        seen = self._sees(*texts)
        self._next += len(texts) if seen else 0
        return seen

    def _error(self, message: str, at: int | None = None) -> FilterError:
        return FilterError(message, self._expression, (self._token.at if at is None else at) + 1)

    def _either(self, depth: int) -> Test:
        tests = [self._both(depth)]
        while self._take("or"):
            tests.append(self._both(depth))
        return tests[0] if len(tests) == 1 else lambda row: any(it(row) for it in tests)

    def _both(self, depth: int) -> Test:
        tests = [self._one(depth)]
        while self._take("and"):
            tests.append(self._one(depth))
        return tests[0] if len(tests) == 1 else lambda row: all(it(row) for it in tests)

    def _one(self, depth: int) -> Test:
        if depth > DEPTH_MAX:
            raise self._error(f"more than {DEPTH_MAX} nested parentheses and `not`s")
        if not self._sees("not", "in") and self._take("not"):  # before `in`, it is a value
            return _not(self._one(depth + 1))
        if self._take("("):
            test = self._either(depth + 1)
            if not self._take(")"):
                raise self._error(f"expected `and`, `or` or ), not {self._token}")
            return test
        return self._comparison()

    def _comparison(self) -> Test:
        left = self._term()
        if (negated := self._take("not", "in")) or self._take("in"):
            return self._test(self._term(), "contains", left, negated=negated)
        for words, (operator, negated) in _OPERATORS.items():
            if self._take(*words):
                value = left if operator == "is not empty" else self._term()
                return self._test(left, operator, value, negated=negated)
        raise self._error(f"expected ==, !=, in, contains, matches or is empty, not {self._token}")

    def _term(self) -> _Term:
        first = self._token
        if first.kind in ("mark", "end"):
            raise self._error(f"expected a selector or a value, not {first}")
        if first.kind == "text":
            return _Term(first, [self._text()])
        self._next += 1
        parts = first.text.split(".")
        while first.kind == "word" and self._token.text in (".", "["):
            parts += self._further_parts()
        return _Term(first, parts)

    def _further_parts(self) -> list[str]:
        if self._take("["):
            key = self._text() if self._token.kind == "text" else None
            if key is not None and self._take("]"):
                return [key]
        elif self._take(".") and (word := self._token).kind == "word":
            self._next += 1
            return word.text.split(".")
        raise self._error(f'expected a key as in Meta.env or Meta["a-b"], not {self._token}')

    def _text(self) -> str:
        quoted = self._token.text
        try:
            text = quoted[1:-1] if quoted[0] == "`" else unescaped(quoted[1:-1])
        except ValueError as error:
            raise self._error(f"{error}, or use backticks") from None
        self._next += 1
        return text

    def _test(self, selector: _Term, operator: str, value: _Term, *, negated: bool) -> Test:
        """Return the test of a row for one comparison."""
        shapes = self._shapes_along(selector)
        try:
            test = self._test_of_value(shapes[-1], operator, value.text)
        except ValueError as error:
            raise self._error(f"{shorten(selector.text)}: {error}", selector.first.at) from None
        test = _not(test) if negated else test
        for shape, name in reversed(list(zip(shapes, selector.parts, strict=False))):
            test = _step(shape, name, test, if_missing=negated)
        return test

    def _shapes_along(self, selector: _Term) -> list[Shape]:
        """Return the shape of the row, and the shape after each part of a selector."""
        if selector.first.kind != "word":
            raise self._error(f"expected a selector, not {selector.first}", selector.first.at)
        shapes = [self._shape]
        for name in selector.parts:
            shape = shapes[-1][0] if isinstance(shapes[-1], list) else shapes[-1]
            if isinstance(shape, MapOf):
                shapes.append(shape.values)
            elif isinstance(shape, Mapping) and name in shape:
                shapes.append(shape[name])
            else:
                known = f"; there are {', '.join(shape)}" if isinstance(shape, Mapping) else ""
                message = f"the selector {shorten(selector.text)} has no {shorten(name)}{known}"
                raise self._error(message, selector.first.at)
        return shapes

    def _test_of_value(self, shape: Shape, operator: str, text: str) -> Test:
        """Return the test of a selected value, where None is Go's zero. Raises ValueError."""
        is_map = isinstance(shape, MapOf)
        if operator == "==" and isinstance(shape, type):
            wanted, zero = _converted(text, shape), shape()
            return lambda it: (it or zero) == wanted
        if operator == "contains" and (is_map or shape in (str, [str])):
            return lambda it: text in (it or "") if shape is str else text in (it or ())
        if operator == "is not empty" and (is_map or shape is str or isinstance(shape, list)):
            return bool
        if operator == "matches" and shape is str:
            return self._pattern(text)
        raise ValueError(_operators_of(shape))

    def _pattern(self, text: str) -> Test:
        """Compile with RE2, which has Go's syntax and never backtracks, as Python's `re` does."""
        try:
            options = re2.Options()
        except ImportError as error:
            problem = guarded("the library re2", lambda: missing("re2"))
            problem = problem or f"re2 cannot be imported ({error}): restart the door"
            raise ValueError(f"for `matches`, the door's {problem}") from None
        options.log_errors, options.never_capture, options.max_mem = False, True, PATTERN_MEMORY
        try:
            pattern = re2.compile(_utf8(text), options)
        except re2.error as error:
            cause = error.args[0].decode(errors="replace")
            raise ValueError(f"invalid pattern: {shorten(cause)}") from None
        self._pattern_size += pattern.programsize
        if self._pattern_size > PATTERN_SIZE_MAX:
            raise ValueError(f"the patterns are too large: over {PATTERN_SIZE_MAX} instructions")
        return lambda it: pattern.search(_utf8(it or "")) is not None


def _utf8(text: str) -> bytes:
    return text.encode(errors="replace")


def _not(test: Test) -> Test:
    return lambda it: not test(it)


def _step(shape: Shape, name: str, test: Test, *, if_missing: bool) -> Test:
    """Return a test that applies `test` to what `name` selects in a value of this shape."""
    if isinstance(shape, MapOf):
        return lambda it: test(it[name]) if it and name in it else if_missing
    if isinstance(shape, list):
        of_element = _step(shape[0], name, test, if_missing=if_missing)
        return lambda it: any(map(of_element, it or ()))
    return lambda it: test(it.get(name) if it else None)


def _converted(text: str, kind: type) -> object:
    if kind is bool:
        if text not in _BOOLEANS:
            raise ValueError(f"is true or false, not {shorten(text)}")
        return _BOOLEANS[text]
    if kind is int:
        try:
            return int(text, 8 if re.fullmatch(r"[-+]?0[0-7]+", text) else 0)
        except ValueError:
            raise ValueError(f"is a whole number, not {shorten(text)}") from None
    return text


def _operators_of(shape: Shape) -> str:
    if isinstance(shape, type):
        return "takes only == and !="
    if isinstance(shape, MapOf) or shape == [str]:
        return "takes only in, contains and is empty"
    return "has parts: select one of them"
