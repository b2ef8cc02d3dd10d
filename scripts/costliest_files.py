"""Print the test files that took the most time, from the JUnit reports in the given directories."""

import re
import sys
from collections import Counter, defaultdict
from pathlib import Path
from xml.etree import ElementTree as ET

SHOWN = 10


def main(directories: list[str]) -> None:
    seconds: defaultdict[str, float] = defaultdict(float)
    for report in (each for directory in directories for each in Path(directory).glob("*.xml")):
        for case in ET.parse(report).iter("testcase"):
            module = re.sub(r"\.Test\w+$", "", case.attrib["classname"])
            seconds[module] += float(case.attrib["time"])
    print("==== the costliest test files")
    for module, total in Counter(seconds).most_common(SHOWN):
        print(f"{total:13.0f} s  {module.replace('.', '/')}.py")


if __name__ == "__main__":
    main(sys.argv[1:])
