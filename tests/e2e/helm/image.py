"""The image that deploy/packages/build.py would build from two given binaries."""

import re
import shutil
from pathlib import Path
from typing import Any, NamedTuple

from deploy.packages.build import PROGRAMS, Entry, image_contents
from tests.support.commands import run


class Image(NamedTuple):
    root: Path
    config: dict[str, Any]


def libraries(program: Path) -> set[Path]:
    """The shared libraries that the program loads on this machine."""
    if "INTERP" not in run("objdump", "--private-headers", program):
        return set()
    return set(map(Path, re.findall(r"(/\S+) \(0x", run("ldd", program))))


def contents(binaries: Path) -> tuple[list[Entry], dict[str, Any]]:
    entries, config = image_contents(binaries, third_party="")
    # The packaged binaries are static. Others need the libraries that the Dockerfile's base image has.
    files = {library.relative_to("/") for name in PROGRAMS for library in libraries(binaries / name)}
    entries += [Entry(str(folder), 0o755) for folder in sorted({one for file in files for one in file.parents[:-1]})]
    entries += [Entry(str(file), 0o755, ("/" / file).read_bytes()) for file in files]
    return entries, config


def unpack(binaries: Path, root: Path) -> Image:
    entries, config = contents(binaries)
    root.mkdir()
    for entry in entries:
        path = root / entry.path
        if entry.content is None:
            path.mkdir(exist_ok=True)
        else:
            path.write_bytes(entry.content)
        path.chmod(entry.mode)
        shutil.chown(path, entry.owner, entry.owner)
    return Image(root, config)
