"""Checks the links that lead into the manual from outside, and the links of its packaged copy.

    python3 -m tests.docs.structure
"""

import os
import re
import sys
from collections.abc import Iterator

from deploy.packages import build
from tests.docs.docs_check import DEFINITION, LINK, ROOT, anchors, prose, slug

RELEASED = "tests/docs/released-links.txt"
SOURCES = ["src/**/*.rs", "crates/*/src/**/*.rs", "crates/dashboard/page/**/*.ts*", "deploy/**/*", "openapi/*.json", "config.toml"]
# A message names a section as in: see "Title" in docs/page.md
REFERENCE = re.compile(r"""(?:\\?"([^"\\\n]+)\\?" in (?:mmapd's )?)?((?:docs/[\w-]+|deploy/README)\.md)(?:#([\w-]+))?""")


def read(name: str) -> str:
    return (ROOT / name).read_text(encoding="utf-8")


def leads_to_section(page: str, anchor: str) -> bool:
    """A section that has moved counts if the page's introduction links to it."""
    if not (ROOT / page).exists():
        return False
    text = read(page)
    return not anchor or anchor in anchors(text) or f".md#{anchor})" in text.partition("\n## ")[0]


def released_links() -> Iterator[str]:
    for link in re.findall(r"(?m)^[^#\n].*", read(RELEASED)):
        page, _, anchor = link.partition("#")
        if not leads_to_section(page, anchor):
            yield f"{RELEASED}: {link} is gone, but a released version links to it"


def current_links() -> Iterator[str]:
    for path in sorted({path for pattern in SOURCES for path in ROOT.glob(pattern) if path.is_file()}):
        # Joins the lines of Rust's string literals.
        text = re.sub(r"\\\n\s*", "", path.read_text(encoding="utf-8", errors="replace"))
        for title, page, anchor in REFERENCE.findall(text):
            if not leads_to_section(page, anchor or slug(title)):
                yield f"{path.relative_to(ROOT)}: there is no {page} {anchor or title}"


def dead_links(files: dict[str, bytes]) -> Iterator[str]:
    """The relative links that do not resolve among a package's files, which are given by path."""
    pages = {path: content.decode() for path, content in files.items() if path.endswith(".md")}
    known = {path: anchors(text) for path, text in pages.items()}
    for page, text in pages.items():
        for number, line, _ in prose(text):
            for link in LINK.findall(line) + DEFINITION.findall(line):
                if re.match(r"[a-z][a-z0-9+.-]*:", link):
                    continue
                path, _, anchor = link.partition("#")
                target = os.path.normpath(os.path.join(os.path.dirname(page), path)) if path else page
                if target not in files or (anchor and target in known and anchor not in known[target]):
                    yield f"{page}:{number}: {link} does not resolve in the packaged manual"


if __name__ == "__main__":
    sys.exit("\n".join([*released_links(), *current_links(), *dead_links(build.documents())]) or 0)
