"""Packages the crates of the current commit into target/crates, with the built dashboard.

    python3 deploy/packages/crates.py [OPTIONS OF cargo package]

`cargo package --workspace` alone packs only the dashboard's sources, because cargo cannot run npm before it
packs. This script bundles the dashboard first, in a copy of the commit, so installing the crates needs no npm.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
OUT = ROOT / "target/crates"


def main() -> None:
    shutil.rmtree(OUT, ignore_errors=True)
    OUT.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as name:
        source = Path(name)
        archive = subprocess.run(["git", "archive", "HEAD"], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
        subprocess.run(["tar", "-x"], input=archive, cwd=source, check=True)
        dashboard = source / "crates/dashboard"
        subprocess.run(["npm", "ci", "--omit=dev", "--no-audit", "--no-fund"], cwd=dashboard, check=True)
        subprocess.run(["node", "bundle.mjs", "dist"], cwd=dashboard, check=True)
        # Cargo caches packaged crates by version and directory, so a reused one would verify against old code.
        build = source / "target"
        subprocess.run(["cargo", "package", "--workspace", "--exclude", "mmapd-bench",
                        "--exclude", "mmapd-testing", "--exclude", "mmapd-sim", "--locked",
                        "--target-dir", build, *sys.argv[1:]], cwd=source, check=True)
        for crate in sorted(build.glob("package/*.crate")):
            shutil.copy(crate, OUT)
            print(f"{crate.stat().st_size / 1e6:8.1f} MB  {(OUT / crate.name).relative_to(ROOT)}")


if __name__ == "__main__":
    main()
