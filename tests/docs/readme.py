"""Follows the first section of README.md literally: its commands, on its ports.

    python3 -m tests.docs.readme                  starts the playground with the README's cargo command
    python3 -m tests.docs.readme PATH_TO_MMAPD    starts the playground of an installed binary

Both run in namespaces without a network, so cargo must have built the binary before.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.docs import docs_check
from tests.support.commands import ROOT, Running, isolated, raise_loopback, run
from tests.support.nodes import environment, get

# The stage `tests` of .ci/run runs the second one.
FIRST_COMMANDS = ["cargo run --release -- playground", "cargo test --release"]


def blocks(section: str | None, language: str) -> list[list[str]]:
    """The code blocks of the section with this heading, or of the text before the first heading."""
    first, *others = (ROOT / "README.md").read_text().split("\n## ")
    [text] = [one for one in others if one.startswith(f"{section}\n")] if section else [first]
    return [block.splitlines() for block in re.findall(rf"(?ms)^```{language}\n(.*?)^```", text)]


def commands(section: str | None) -> list[str]:
    return [line.split(" #")[0].strip() for block in blocks(section, "sh") for line in block]


def try_playground(playground: Running, shell: Callable[[str], str]) -> None:
    """Runs the README's examples with `shell`, loads the pages that it links, and kills the leader."""
    leader = playground.wait_for(r"^node (\d) leads")
    examples = [one for block in blocks(None, "console") for one in docs_check.examples(block, 0, len(block))]
    assert examples, "README.md has no example in its first section"
    for example in examples:
        output = shell(example.command).splitlines()
        print(f"$ {example.command}", *output, sep="\n")
        assert docs_check.matches(example.output, output), f"README.md says {example.output}"

    # A binary that was built without the dashboard has a page without a script.
    script = re.search(r'<script [^>]*src="([^"]+)"', get("http://127.0.0.1:3001/ui").decode())
    assert script, "/ui is not the dashboard"
    assert len(get(f"http://127.0.0.1:3001/ui/{Path(script[1]).name}")) > 10_000, "the dashboard has no code"
    assert b"swagger" in get("http://127.0.0.1:3001/docs"), "/docs is not Swagger UI"

    playground.type(f"kill {leader}")
    successor = playground.wait_for(r"^node (\d) leads")
    assert successor != leader
    print(f"after `kill {leader}`, node {successor} leads")
    playground.type("quit")
    playground.wait_for_exit()


def main(*arguments: str) -> None:
    if arguments[:1] != ("--inside",):
        binary = [Path(path).resolve() for path in arguments]
        sys.exit(subprocess.run(isolated("tests.docs.readme", "--inside", *binary), cwd=ROOT, check=False).returncode)
    raise_loopback()
    assert commands(None) == FIRST_COMMANDS, f"README.md begins with {commands(None)}"
    with tempfile.TemporaryDirectory() as empty:
        if arguments[1:]:
            playground = Running(arguments[1], "playground", env=environment(), cwd=Path(empty))
        else:
            playground = Running(*FIRST_COMMANDS[0].split(), env=environment())
        try_playground(playground, lambda command: run("bash", "-c", command, cwd=Path(empty), env=environment()))


if __name__ == "__main__":
    main(*sys.argv[1:])
