"""The reader of HCL 1."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.consul import hcl
from discoagent.system.text_files import BYTES_MAX

pytestmark = pytest.mark.thorough

MEANINGS = {
    "": {},
    'a = 1, b = "x" "c d" = true\ne.f-g = false': {"a": 1, "b": "x", "c d": True, "e.f-g": False},
    "a = [0, -7, 0x1F, 010, 1.5, -2e+2, .5,]": {"a": [0, -7, 31, 8, 1.5, -200.0, 0.5]},
    "# a = 1\n// b = 2\n/* c = 3\n*/ d /**/ = 4 # e": {"d": 4},
    'a = "# // /* x"': {"a": "# // /* x"},
    "a { b = 1 } c = { b = 1, }": {"a": {"b": 1}, "c": {"b": 1}},
    'a "x" y { b = 1 }': {"a": {"x": {"y": {"b": 1}}}},
    "a { b = 1 } a { b = 2 } a { b = 3 c = 4 }": {"a": [{"b": 1}, {"b": 2}, {"b": 3, "c": 4}]},
    "a = [{ b { } }, { b = { } }] a { }": {"a": [{"b": {}}, {"b": {}}, {}]},
    "a = [1] a = [2] b = 1 b = 2": {"a": [1, 2], "b": 2},
    r'a = "\t\"\\\x41\101\u00e9\U0001F600\xc3\xa9"': {"a": '\t"\\AAé😀é'},
    r'a = "$ ${1} ${f("{}", \d)}\n"': {"a": '$ ${1} ${f("{}", \\d)}\n'},
    'a = <<END\n "x" \\n\nENDS\nEND\nb = 1': {"a": ' "x" \\n\nENDS\n', "b": 1},
    "a = <<-END\n  x\n    y\n  END\n": {"a": "x\n  y\n"},
    "a = <<-END\n x\n    y\n  END\n": {"a": " x\n    y\n"},
    "a = <<END\n x\n  END\n": {"a": " x\n  "},
    "a = <<END\nEND": {"a": ""},
}
MISTAKES = {
    "a {\n b = 1\n": "line 1: this { has no }",
    "a = 1\n}": "line 2: expected a key, not '}'",
    "a = 1\nb = web": "line 2: expected a value, such as \"a text in double quotes\", not 'w'",
    "a =": "not the end of the file",
    "a: 1": "line 1: expected = or { after 'a', not ':'",
    '\na = ["x"\n"y"]': "line 3: expected a comma or ]",
    'a = "x\n"': 'line 1: this string has no closing "',
    'a = "${x"': "the ${ in this string has no }",
    r'a = "\d"': "a backslash before 'd' is no escape",
    r'a = "\U00110000"': "is no escape",
    r'a = "\xff"': "are not UTF-8",
    r'a = "\ud800"': "are not UTF-8",
    "a = 30s": "this value is not a number; put a text in double quotes",
    "a = 10.0.0.1": "this value is not a number",
    "a = 09": "this value is not a number",
    "a = " + "1" * 65: "a number has more than 64 characters",
    "\n/* x": "line 2: this comment has no */",
    "a = <<END\nx\n": "line 1: this heredoc has no line 'END'",
    "a = << END\n": "expected a word and the end of the line after <<",
    "a = " + "[" * 33: "is nested more than 32 levels deep",
    "a {" * 33: "is nested more than 32 levels deep",
    "a " * 40: "is nested more than 32 levels deep",
}


@pytest.mark.parametrize(("text", "meaning"), MEANINGS.items())
def test_meaning(text, meaning):
    assert json.dumps(hcl.parse(text)) == json.dumps(meaning)  # in which 1 is not true


@pytest.mark.parametrize(("text", "said"), MISTAKES.items())
def test_a_mistake_has_its_line_and_cause(text, said):
    with pytest.raises(hcl.HclError) as error:
        hcl.parse(text)

    assert said in str(error.value)


def test_blocks_know_their_lines():
    found = hcl.parse('a {\n b = <<E\n\nE\n}\n/*\n*/ a { c = "${\n}" }\na { }')

    assert [it.line for it in found["a"]] == [1, 7, 9]


@pytest.mark.parametrize("piece", ["/* ", "${", "\\\\", "$", "\n", "1"])
@pytest.mark.parametrize("start", ["", 'a = "', "a = <<-E\n"])
def test_the_largest_file_ends_in_a_refusal(start, piece):
    """A search that began anew for each piece would take hours."""
    with pytest.raises(hcl.HclError):
        hcl.parse(start + piece * (BYTES_MAX // len(piece)) + "?")


SCALARS = st.booleans() | st.integers(-(2**63), 2**63) | st.text()
SCALARS |= st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    SCALARS, lambda it: st.lists(it) | st.dictionaries(st.text(), it), max_leaves=9
)


def written(value, random):
    """Return a value as HCL, in any of the ways to write it."""
    if isinstance(value, dict):
        return "{" + items(value, random) + "}"
    if isinstance(value, list):
        last_comma = random.choice(["", ","]) if value else ""
        return "[" + ",".join(written(it, random) for it in value) + last_comma + "]"
    return json.dumps(value, ensure_ascii=False).replace("$", r"\x24")


def items(block, random):
    text = ""
    for key, value in block.items():
        text += key if key.isascii() and key.isalpha() else written(key, random)
        text += random.choice(["=", " = ", " " if isinstance(value, dict) else "/* = */="])
        text += written(value, random) + random.choice([" ", ",", "\n", " # }\n", ", // ]\n"])
    return text


@given(st.dictionaries(st.text(), VALUES, max_size=4), st.randoms())
def test_what_is_written_is_read(block, random):
    assert json.dumps(hcl.parse(items(block, random))) == json.dumps(block)


PIECES = [*'a={}[],"\\\n #-.0e', "${", "/*", "*/", "<<E\n", "<<-E\n", "\nE\n", "true", "0x", "a="]


@given(st.lists(st.sampled_from(PIECES) | st.characters(), max_size=20).map("".join))
def test_any_text_is_read_or_refused(text):
    try:
        line = hcl.parse(text).line
    except hcl.HclError as error:
        line = error.line

    assert 1 <= line <= text.count("\n") + 1
