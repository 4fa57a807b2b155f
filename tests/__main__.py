"""Lists the Python scripts that CI runs, with their stages and commands:  python3 -m tests [PART_OF_A_NAME]"""

import re
import sys
from collections import defaultdict

from tests.support.commands import ROOT

SCRIPT = re.compile(r"""python3?"? (?:-m )?(tests[./][\w./]+)""")


def stages_by_script() -> dict[str, list[str]]:
    found = defaultdict(list)
    for runner in ".ci/run", ".ci/long":
        stage = ""
        for line in (ROOT / runner).read_text().replace("\\\n", "").splitlines():
            if line.startswith("stage "):
                stage = line.split()[1]
            for script in set(SCRIPT.findall(line)):
                found[script].append(f"{runner} {stage}:  {' '.join(line.split())}")
    return found


def main(part: str = "") -> None:
    scripts = {script: stages for script, stages in stages_by_script().items() if part in script}
    if not scripts:
        sys.exit(__doc__)
    for script, stages in sorted(scripts.items()):
        print(script, *stages, sep="\n    ")


if __name__ == "__main__":
    main(*sys.argv[1:])
