"""Other projects' programs and tests, installed by package name and kept below target/etcd."""

import fcntl
import hashlib
import json
import re
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.support.commands import ROOT, run

CACHE = ROOT / "target/etcd"
LOGS = CACHE / "logs"
# Debian 13 has etcd 3.5, and its programs run on Debian 12 too.
ETCD_SUITE = "trixie"


def cached(name: str, make: Callable[[Path], None]) -> Path:
    """The folder of that name, which `make` fills once, also when scripts run at the same time."""
    folder = CACHE / name
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / ".complete").exists():
            print(f"installing {name}", file=sys.stderr, flush=True)
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            make(folder)
            (folder / ".complete").touch()
    return folder


def debian(*packages: str, dependencies: Callable[[str], list[str]] = lambda _: []) -> Path:
    """The root of these packages' files, and of what `dependencies` names. Only unpacked, so no service starts."""

    def download(folder: Path) -> None:
        run("apt-get", "download", *set(packages).union(*map(dependencies, packages)), cwd=folder)

    def make(folder: Path) -> None:
        try:
            download(folder)
        except RuntimeError:
            # A new machine has no lists of packages, or old ones.
            run("apt-get", "update")
            download(folder)
        unpack(folder)

    return cached(f"debian/{'+'.join(packages)}", make)


def unpack(folder: Path) -> None:
    for archive in folder.glob("*.deb"):
        run("dpkg", "-x", archive, folder)
        archive.unlink()


def fetch_etcd(folder: Path, suite: str, *, go_sources: bool = False) -> None:
    """From the machine's own mirror, with package lists of its own."""
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not mirrors:
        sys.exit("apt knows no mirror of Debian: run apt-get update")
    with tempfile.TemporaryDirectory() as state:
        Path(state, "lists/partial").mkdir(parents=True)
        Path(state, "sources.list").write_text(f"deb {mirrors[0]} {suite} main\n")
        options = [f"-oDir::Etc::SourceList={state}/sources.list", "-oDir::Etc::SourceParts=-",
                   f"-oDir::State::Lists={state}/lists", f"-oDir::Cache={state}/cache"]
        run("apt-get", *options, "update")
        packages = ["etcd-server", "etcd-client"]
        if go_sources:
            plan = run("apt-get", *options, "-oDir::State::status=/dev/null", "install", "--simulate",
                       "--no-install-recommends", "golang-etcd-server-dev")
            packages = re.findall(r"(?m)^Inst (golang-\S+-dev) ", plan)
        run("apt-get", *options, "download", *packages, cwd=folder)
    unpack(folder)


def etcd(suite: str = ETCD_SUITE) -> Path:
    return cached(f"debian/etcd-{suite}", lambda folder: fetch_etcd(folder, suite)) / "usr/bin/etcd"


def etcdctl() -> Path:
    return etcd().with_name("etcdctl")


def etcd_go_path() -> Path:
    """A GOPATH with etcd's client and its dependencies."""
    root = cached(f"debian/etcd-go-{ETCD_SUITE}", lambda folder: fetch_etcd(folder, ETCD_SUITE, go_sources=True))
    return root / "usr/share/gocode"


def conda(name: str, version: str, package: str = "") -> Path:
    """A program from conda-forge, by default from the package of the same name."""

    def make(folder: Path) -> None:
        run("micromamba", "create", "-y", "-p", folder / "env", "--override-channels", "-c", "conda-forge",
            f"{package or name}={version}")

    return cached(f"conda/{name}-{version}", make) / "env/bin" / name


def venv(name: str, *requirements: str) -> Path:
    """The bin folder of a virtual environment. Other requirements make another one."""

    def make(folder: Path) -> None:
        run(sys.executable, "-m", "venv", folder)
        run(folder / "bin/pip", "install", *requirements)

    digest = hashlib.sha256(" ".join([sys.version, *requirements]).encode()).hexdigest()[:8]
    return cached(f"venv/{name}-{digest}", make) / "bin"


def pypi_source(name: str, version: str) -> Path:
    """A source package, unpacked: it has the tests that a wheel leaves out."""

    def make(folder: Path) -> None:
        run(sys.executable, "-m", "pip", "download", "--no-deps", "--use-pep517", "--no-binary", name,
            f"{name}=={version}", cwd=folder)
        [archive] = folder.glob("*.tar.gz")
        run("tar", "-xf", archive, "--strip-components=1", "--no-same-owner", cwd=folder)
        archive.unlink()

    return cached(f"pypi/{name}-{version}", make)


def crate_source(name: str, version: str) -> Path:
    """A copy of a crate's source package, ready to be built by itself."""

    def make(folder: Path) -> None:
        # Cargo fetches only what something depends on.
        (folder / "Cargo.toml").write_text(
            '[package]\nname = "fetch"\nedition = "2021"\n[lib]\npath = "none.rs"\n'
            f'[workspace]\n[dependencies]\n{name} = "={version}"\n')
        packages = json.loads(run("cargo", "metadata", "--format-version=1", cwd=folder))["packages"]
        [manifest] = [Path(one["manifest_path"]) for one in packages if one["name"] == name]
        shutil.copytree(manifest.parent, folder, dirs_exist_ok=True)
        # Else cargo takes it for a stray member of this repository's workspace.
        (folder / "Cargo.toml").write_text(manifest.read_text() + "\n[workspace]\n")

    return cached(f"crates/{name}-{version}", make)
