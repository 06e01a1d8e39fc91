"""Lists the tests that ran in no step of `.ci/run release`, and fails if there are any.

Usage: unrun_tests.py LISTING REPORT...

LISTING is pytest's list of the tests that must run, and each REPORT is a JUnit file.
"""

import re
import sys
from xml.etree import ElementTree as ET

listing, *reports = sys.argv[1:]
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
if not listed:
    sys.exit(f"{listing} lists no test")
for path, within, function in listed:
    name = f"{path.replace('/', '.')}{within.replace('::', '.')}::{function}"
    if name not in selected:
        skipped[name] = "no step selects it"
never = sorted(skipped.keys() - ran)
for name in never:
    print(f"{name}: {skipped[name]}")
print(f"{len(never)} of {len(ran) + len(never)}")
sys.exit(bool(never))
