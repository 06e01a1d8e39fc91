"""Prints the failures in the JUnit files below a directory. Usage: failed_tests.py DIRECTORY"""

import sys
from pathlib import Path
from xml.etree import ElementTree as ET

for report in sorted(Path(sys.argv[1]).rglob("*.xml")):
    for case in ET.parse(report).iter("testcase"):
        for failure in (*case.iter("failure"), *case.iter("error")):
            print(f"\n{report.stem}: {case.get('classname')}::{case.get('name')}")
            lines = [it for it in (failure.text or "").splitlines() if it.startswith((">", "E "))]
            print("\n".join(lines)[:1500] or failure.get("message"))
