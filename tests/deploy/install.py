"""Installs the current commit with `cargo install` outside the checkout, and follows the README with it.

    python3 -m tests.deploy.install crates    from the packaged crates, without npm
    python3 -m tests.deploy.install git       from a git URL
"""

import hashlib
import json
import os
import sys
import tempfile
from pathlib import Path

from tests.support.commands import ROOT, run


def from_crates(work: Path) -> None:
    """Stands in for a registry with a directory of our packages and of their dependencies."""
    # The installation below compiles the packages. Verifying each one alone takes several times as long.
    print(run(sys.executable, ROOT / "deploy/packages/crates.py", "--no-verify"), end="")
    registry = work / "registry"
    run("cargo", "vendor", "--locked", "--respect-source-config", registry)
    for crate in (ROOT / "target/crates").glob("*.crate"):
        run("tar", "-xf", crate, "-C", registry)
        checksums = {"files": {}, "package": hashlib.sha256(crate.read_bytes()).hexdigest()}
        (registry / crate.stem / ".cargo-checksum.json").write_text(json.dumps(checksums))

    # These come first in PATH, and fail.
    missing = work / "missing"
    missing.mkdir()
    for name in ("node", "npm"):
        (missing / name).symlink_to("/bin/false")
    run("cargo", "install", "mmapd", "--locked", "--offline", "--root", work,
        "--config", 'source.crates-io.replace-with="packaged"', "--config", f'source.packaged.directory="{registry}"',
        cwd=work, env={**os.environ, "PATH": f"{missing}:{os.environ['PATH']}"})


def from_git(work: Path) -> None:
    commit = run("git", "rev-parse", "HEAD").strip()
    run("cargo", "install", "--git", ROOT.as_uri(), "--rev", commit, "mmapd", "--locked", "--root", work, cwd=work)


def main(*arguments: str) -> None:
    installers = {("crates",): from_crates, ("git",): from_git}
    if arguments not in installers:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        installers[arguments](work)
        print(run(work / "bin/mmapctl", "--version"), end="")
        print(run(sys.executable, "-B", "-m", "tests.docs.readme", work / "bin/mmapd"), end="")


if __name__ == "__main__":
    main(*sys.argv[1:])
