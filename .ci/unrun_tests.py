"""Lists the tests that ran in no step of `.ci/run`, and fails if there are any.

Usage: unrun_tests.py LABS LEFT_OUT LISTING REPORT...

LABS is `yes` if namespaces could be made, LEFT_OUT names the programs that conda-forge did not
provide, LISTING is pytest's list of all tests, and each REPORT is a JUnit file.
"""

import re
import sys
from xml.etree import ElementTree as ET

labs, left_out, listing, *reports = sys.argv[1:]
ran, skipped = set(), {}
for case in (it for path in reports for it in ET.parse(path).iter("testcase")):
    name = f"{case.get('classname')}::{case.get('name')}"
    if (skip := case.find("skipped")) is None:
        ran.add(name)
    else:
        skipped[name] = skip.get("message")
# Without the cases, because one may be named after the user.
selected = {name.partition("[")[0] for name in (*ran, *skipped)}
with open(listing, encoding="utf-8") as lines:
    listed = re.findall(r"(?m)^(tests/\S+?)[.]py(::\w+)?::(\w+)", lines.read())
for path, within, function in listed:
    name = f"{path.replace('/', '.')}{within.replace('::', '.')}::{function}"
    if name not in selected:
        skipped[name] = "no step selects it"
never = sorted(skipped.keys() - ran)


def is_excused(reason):
    """Does the test lack only programs that conda-forge did not provide?"""
    lacks = re.fullmatch(r"missing: \['(.+)'\]", reason)
    return bool(lacks) and set(lacks[1].split("', '")) <= set(left_out.split())


excused = {name for name in never if is_excused(skipped[name])}
for name in never:
    print(f"{name}: {skipped[name]}{' (left out without conda-forge)' * (name in excused)}")
print(f"{len(never)} of {len(ran) + len(never)}")
sys.exit(labs == "yes" and len(never) > len(excused))  # with namespaces, all else was provided for
