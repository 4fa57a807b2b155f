"""Installs the binaries and the clients with pip and npm, offline and outside the checkout, and uses them.

    python3 -m tests.deploy.pip_and_npm CLIENTS --packages target/packages    the packages of build.py
    python3 -m tests.deploy.pip_and_npm CLIENTS --binaries target/quick       repacks stripped copies of these

CLIENTS is a directory with the clients' wheel and npm tarball. Only httpx and pytest are downloaded, beforehand.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
import tomllib
from pathlib import Path

from deploy.packages import build
from tests.docs import readme
from tests.support.commands import ROOT, Running, isolated, raise_loopback, run
from tests.support.nodes import environment

PYTHON_NODE = """
from mmapd import Client
from mmapd.testing import Node
with Node() as node, Client(node.url) as client:
    client.put("color", "blue")
    print(client.get("color").text)
"""
JAVASCRIPT_NODE = """.then(async ({ client, close }) => {
  await client.put("color", "blue");
  console.log((await client.get("color")).text());
  await close();
});"""


def repack(binaries: Path, files: Path) -> None:
    """Packs twice, to check that the bytes are reproducible."""
    about = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]
    architecture = run("dpkg", "--print-architecture").strip()
    release = build.Release(about["version"], "", int(time.time()), "", architecture, about)
    build.OUT = files
    with tempfile.TemporaryDirectory() as name:
        for program in build.PROGRAMS:
            run("strip", "-o", Path(name, program), binaries / program)
        contents = []
        for _ in range(2):
            build.wheel(release, Path(name), "")
            build.npm(release, Path(name), "")
            contents.append({file.name: file.read_bytes() for file in files.iterdir()})
    assert contents[0] == contents[1], "the same binaries make other packages"


def with_path(*directories: Path) -> dict[str, str]:
    # Without XDG_CONFIG_HOME, pip finds the user's package index.
    env = {name: value for name, value in environment().items()
           if name not in ("PYTHONPATH", "NODE_PATH", "XDG_CONFIG_HOME")}
    return {**env, "PATH": os.pathsep.join([*map(str, directories), env["PATH"]])}


def fails_with(message: str, *command: object, cwd: Path) -> None:
    done = subprocess.run(list(map(str, command)), cwd=cwd, env=with_path(cwd / "other"), capture_output=True, text=True,
                          check=False)
    assert done.returncode and message in done.stderr, done.stderr


def use_pip(app: Path, files: Path) -> None:
    run(sys.executable, "-m", "venv", app / "venv")
    python = app / "venv/bin/python"
    install = [python, "-m", "pip", "install", "--no-index", "--no-compile", "--find-links", files]
    run(*install, "mmapd", "pytest", cwd=app)
    assert not (app / "venv/bin/mmapd").exists(), "the client alone installs the server"
    fails_with("another mmapd", python, "-c", PYTHON_NODE, cwd=app)

    # The environment is not activated.
    env = with_path(app / "other")
    run(*install, "--target", app / "lib", "mmapd[server]", cwd=app)
    assert run(python, "-c", PYTHON_NODE, cwd=app, env={**env, "PYTHONPATH": str(app / "lib")}) == "blue\n"
    run(*install, "mmapd[server]", cwd=app)
    assert run(python, "-c", PYTHON_NODE, cwd=app, env=env) == "blue\n"
    print("pip: mmapd.testing finds the binary in a virtual environment and below --target")


def use_npm(app: Path, files: Path) -> None:
    [client], [server] = files.glob("mmapd-[0-9]*.tgz"), files.glob("mmapd-server-*.tgz")
    with tarfile.open(server) as archive:
        manifest = archive.extractfile("package/package.json")
        assert manifest and "scripts" not in json.load(manifest), "the package has install scripts"
    (app / "package.json").write_text("{}")
    (app / "node.mjs").write_text(f'import {{ startNode }} from "mmapd/testing";\nstartNode(){JAVASCRIPT_NODE}')
    (app / "node.cjs").write_text(f'require("mmapd/testing").startNode(){JAVASCRIPT_NODE}')
    install = ["npm", "install", "--offline", "--ignore-scripts", "--no-audit", "--cache", app / "npm-cache"]
    run(*install, client, cwd=app)
    fails_with("another mmapd", "node", "node.mjs", cwd=app)

    run(*install, "--save-optional", server, cwd=app)
    for script, directory in (("node.mjs", app), ("node.cjs", app), ("node.mjs", files)):
        assert run("node", app / script, cwd=directory, env=with_path(app / "other")) == "blue\n"
    print("npm: mmapd/testing finds the binary with import, with require, and from another directory")


def use(work: Path) -> None:
    raise_loopback()
    app = work / "my app"
    # The test helpers must fall back to this binary in PATH, but prefer the packaged one.
    other = app / "other/mmapd"
    other.parent.mkdir(parents=True)
    other.write_text("#!/bin/sh\necho another mmapd >&2\nexit 1\n")
    other.chmod(0o755)
    use_pip(app, work / "files")
    use_npm(app, work / "files")

    for directory, pages in (("venv/bin", ["clients/python/README.md"]),
                             ("node_modules/.bin", ["clients/typescript/README.md", "docs/clients.md"])):
        # Node.js finds the client in a parent of the examples' directory.
        env = {**with_path(app / directory, app / "venv/bin"), "TMPDIR": str(app)}
        print(run(app / directory / "mmapctl", "version", cwd=app), end="")
        readme.try_playground(Running("mmapd", "playground", env=env, cwd=app),
                              lambda command: run("bash", "-c", command, cwd=app, env=environment()))
        print(run(sys.executable, "tests/docs/docs_check.py", app / directory / "mmapd", *pages, env=env), end="")


def main() -> None:
    if sys.argv[1:2] == ["--inside"]:
        use(Path(sys.argv[2]))
        return
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("clients", type=Path)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--packages", type=Path)
    source.add_argument("--binaries", type=Path)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        files = Path(work, "files")
        files.mkdir()
        if arguments.binaries:
            repack(arguments.binaries.resolve(), files)
        for directory in filter(None, (arguments.clients, arguments.packages)):
            for file in (*directory.glob("*.whl"), *directory.glob("*.tgz")):
                shutil.copy(file, files)
        for file in sorted(files.iterdir()):
            print(f"{file.stat().st_size / 1e6:8.1f} MB  {file.name}", flush=True)
        [client] = files.glob("mmapd-*.whl")
        run(sys.executable, "-m", "pip", "download", "--dest", files, client, "pytest")
        code = subprocess.run(isolated("tests.deploy.pip_and_npm", "--inside", work), cwd=ROOT, check=False).returncode
    sys.exit(code)


if __name__ == "__main__":
    main()
