"""Makes the packages, and tries them in an empty Debian as somebody who has only the README.

    python3 -m tests.deploy.packages

Needs Debian with root: installs what is missing with apt-get. The empty Debian is a folder that is
gone afterwards; what runs in it has processes and a network of its own, and ends with them. Stops at
the first thing that is wrong, and says what it is. The packages stay in target/packages.
"""

import concurrent.futures
import json
import os
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from typing import Any

from tests.docs import readme, structure
from tests.support.commands import ROOT, TIMEOUT, Running, isolated, raise_loopback, run

PACKAGES = ROOT / "target/packages"
# Programs and the Debian packages that bring them.
TOOLS = {"debootstrap": "debootstrap", "lintian": "lintian", "objdump": "binutils", "skopeo": "skopeo",
         "systemctl": "systemd"}
NODE = "http://127.0.0.1:3001"
# What a login sets, and nothing else: settings of this machine are not the newcomer's.
LOGIN = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LC_ALL": "C.UTF-8",
         "DEBIAN_FRONTEND": "noninteractive"}


def need(holds: object, what: str) -> None:
    if not holds:
        sys.exit(f"packages: {what}")


def one(pattern: str) -> pathlib.Path:
    [file] = PACKAGES.glob(pattern)
    return file


def install() -> None:
    missing = sorted({package for program, package in TOOLS.items() if shutil.which(program) is None})
    if missing:
        env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        run("apt-get", "update", "-qq", env=env)
        run("apt-get", "install", "-y", "-qq", "--no-install-recommends", *missing, env=env)


# What was made


def make() -> None:
    """Twice, and the second time makes the same bytes. The programs are compiled once."""
    sums = []
    for _ in range(2):
        run(sys.executable, ROOT / "deploy/packages/build.py")
        sums.append((PACKAGES / "SHA256SUMS").read_text())
    need(sums[0] == sums[1], f"the same commit makes other packages:\n{sums[0]}\n{sums[1]}")
    run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=PACKAGES)
    listed = {line.split()[1] for line in sums[0].splitlines()}
    need(listed == {file.name for file in PACKAGES.iterdir()} - {"SHA256SUMS"}, "SHA256SUMS misses a file")


def programs(work: pathlib.Path) -> pathlib.Path:
    """The folder of the unpacked .tar.gz, whose programs are right."""
    run("tar", "-xf", one("*.tar.gz"), "-C", work)
    [folder] = work.glob("mmapd-*")
    commit = run("git", "rev-parse", "HEAD", cwd=ROOT).strip()
    for name in ("mmapd", "mmapctl"):
        program = folder / name
        headers = run("objdump", "--private-headers", program)
        need("NEEDED" not in headers and "INTERP" not in headers, f"{name} is not static")
        need(commit in run(program, "version"), f"{name} does not know that it is of {commit}")
        # Compares the checksum that the program has of its debug information.
        shutil.copy(PACKAGES / f"{name}.debug", folder)
        linked = run("sh", "-c", 'objdump --dwarf=links --dwarf=follow-links "$0" 2>&1', program)
        need("found separate debug info" in linked.lower() and "does not match" not in linked, f"{name}.debug: {linked}")
    return folder


def check_documents(folder: pathlib.Path, work: pathlib.Path) -> None:
    """Both packages have every page that the programs' messages name, and the files for monitoring. Their links resolve."""
    run("dpkg-deb", "--extract", one("*.deb"), work / "deb")
    named = set(re.findall(r"\bdocs/[a-z-]+\.md", run("strings", folder / "mmapd", folder / "mmapctl")))
    need("docs/runbook.md" in named, f"the programs name only {named}")
    for root in (folder, work / "deb/usr/share/doc/mmapd"):
        for path in sorted({*named, "CHANGELOG.md", "config.toml", "deploy/node1.toml", "deploy/prometheus/alerts.yml",
                            "deploy/systemd/mmapd.service"}):
            need((root / path).is_file(), f"{root} lacks {path}")
        files = {str(file.relative_to(root)): file.read_bytes() for file in root.rglob("*") if file.is_file()}
        dead = "\n".join(structure.dead_links(files))
        need(not dead, f"{root}:\n{dead}")


def components(folder: pathlib.Path) -> None:
    """Every crate whose sources the program names, for its panics, is listed."""
    listed = {f"{part['name']}-{part['version']}" for part in json.loads(one("*.cdx.json").read_text())["components"]}
    names = run("strings", folder / "mmapd")
    found = set(re.findall(r"/registry/src/[^/]+/([^/]+)/", names))
    need(len(found) > 50, f"the program names {len(found)} crates")
    need(any(name.startswith("preact-") for name in listed), "the libraries of the dashboard are not listed")
    need(found <= listed, f"not in the list of components: {found - listed}")
    print(f"{len(listed)} components, {len(found)} of them named in the program")


def image(work: pathlib.Path) -> None:
    """Others can read it. Unpacks its file system, and what it says of itself."""
    file = one("*.oci.tar")
    copy = work / "copy"
    # Reads everything and compares its checksums; Docker's own list leads to the same image.
    run("skopeo", "--insecure-policy", "copy", f"oci-archive:{file}", f"dir:{copy}")
    for kind in ("oci-archive", "docker-archive"):
        config = json.loads(run("skopeo", "inspect", "--config", f"{kind}:{file}"))
        need(config["config"]["User"] == "65532:65532", f"{kind}: user {config['config']['User']}")
    manifest = json.loads((copy / "manifest.json").read_text())
    tree = work / "image"
    tree.mkdir()
    for layer in manifest["layers"]:
        run("tar", "-xzf", copy / layer["digest"].removeprefix("sha256:"), "--numeric-owner", "-C", tree)
    (work / "image.json").write_text(json.dumps(config["config"]))


def lint() -> None:
    run("lintian", "--allow-root", "--fail-on", "error,warning", one("*.deb"))


# An empty Debian


def debian(root: pathlib.Path) -> None:
    """From the mirror that this machine installs from."""
    [codename] = re.findall(r"(?m)^VERSION_CODENAME=(\S+)$", pathlib.Path("/etc/os-release").read_text())
    sites = run("apt-get", "indextargets", "--format", "$(SITE)", "Created-By: Packages", "Origin: Debian",
                f"Codename: {codename}").split()
    need(sites, f"apt knows no mirror with {codename}")
    run("debootstrap", "--foreign", "--variant=minbase", codename, root, sites[0])
    run("unshare", "--net", "--mount", "chroot", root, "/debootstrap/debootstrap", "--second-stage", env=LOGIN)


def fetch(root: pathlib.Path, *packages: object) -> None:
    """Downloads what the new system will install: inside there is no network."""
    apt = ["apt-get", "-qq", "-o", f"Dir::State={root}/var/lib/apt", "-o", f"Dir::State::status={root}/var/lib/dpkg/status",
           "-o", f"Dir::Cache={root}/var/cache/apt", "-o", f"Dir::Etc::SourceList={root}/etc/apt/sources.list",
           "-o", "Dir::Etc::SourceParts=/dev/null"]
    run(*apt, "update")
    run(*apt, "install", "--yes", "--download-only", *packages)


def inside(root: pathlib.Path, command: str, typed: str = "") -> str:
    """What somebody types as root of that system, and the answers to its questions."""
    return run("chroot", root, "bash", "-c", f"exec 2>&1 && cd /root && {command}", env=LOGIN, typed=typed)


def http(path: str, value: bytes | None = None) -> str:
    request = urllib.request.Request(f"{NODE}/v1/keys/{path}", value, method="GET" if value is None else "PUT")
    with urllib.request.urlopen(request, timeout=TIMEOUT) as answer:
        return str(answer.read().decode())


def newcomer(root: pathlib.Path) -> None:
    """Types the README's commands for the package, and then the examples of its first section."""
    build, installation, start = readme.commands("Install")[-3:]
    need(build.startswith("python3 deploy/packages/build.py"), f"README.md builds the packages with {build}")
    built = root / "root" / PACKAGES.relative_to(ROOT)
    built.mkdir(parents=True)
    shutil.copy(one("*.deb"), built)
    print(f"$ {installation}")
    # Apt asks for confirmation.
    inside(root, installation, "y\n")
    print(f"$ {start}")
    readme.try_playground(Running("chroot", root, *start.split(), env=LOGIN), lambda command: inside(root, command))


def service(root: pathlib.Path) -> Running:
    """The node of the package, as its unit runs it."""
    unit = (root / "usr/lib/systemd/system/mmapd.service").read_text()
    [start] = re.findall(r"(?m)^ExecStart=(.*)$", unit)
    inside(root, "install -d -o mmapd -g mmapd -m 0700 /var/lib/mmapd")
    node = Running("chroot", "--userspec=mmapd:mmapd", root, *start.split(), env=LOGIN)
    node.wait_for("(serving)")
    return node


def administrator(root: pathlib.Path) -> None:
    """Settings and data outlive an upgrade and a removal; a purge leaves neither."""
    settings, data = root / "etc/mmapd/mmapd.toml", root / "var/lib/mmapd"
    changed = settings.read_text() + "\n# changed\n"
    settings.write_text(changed)
    link = root / "etc/systemd/system/multi-user.target.wants/mmapd.service"
    need(not link.is_symlink(), "the installation enabled the service")
    run("systemctl", f"--root={root}", "enable", "mmapd.service")
    need(link.is_symlink(), "the service was not enabled")
    node = service(root)
    http("color", b"blue")
    node.terminate()

    # No systemd runs in there. In its place this notes what the package asks of it.
    asked, systemctl = root / "root/asked", root / "usr/bin/systemctl"
    (root / "run/systemd/system").mkdir(parents=True)
    systemctl.write_text('#!/bin/sh\necho "$*" >>/root/asked\n')
    systemctl.chmod(0o755)
    install = "apt-get install --yes --reinstall ./target/packages/mmapd_*.deb"
    for change, wanted in ((install, "try-restart mmapd.service"),
                           (f"apt-get remove --yes mmapd && ! command -v mmapd && {install}", "stop mmapd.service")):
        print(f"$ {change}")
        asked.unlink(missing_ok=True)
        inside(root, change)
        need(wanted in asked.read_text().splitlines(), f"systemd was asked for {asked.read_text()}")
        need(settings.read_text() == changed, "the settings were lost")
        need(link.is_symlink(), "the service is not enabled any more")
        node = service(root)
        need(http("color") == "blue", "the data was lost")
        node.terminate()
    print("$ apt-get purge --yes mmapd")
    inside(root, "apt-get purge --yes mmapd")
    left = [path for path in (settings.parent, data, link) if os.path.lexists(path)]
    need(not left, f"a purge leaves {left}")


def name_server() -> None:
    """Answers every question for an IPv4 address with this machine's own."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 53))
        while True:
            query, client = server.recvfrom(512)
            # The name is a list of words, each after its length, up to an empty one.
            end = query.index(0, 12) + 5
            wanted = query[end - 4:end - 2] == b"\0\1"
            answer = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4\x7f\0\0\1" if wanted else b""
            counts = b"\0\1" + (b"\0\1" if wanted else b"\0\0") + bytes(4)
            server.sendto(query[:2] + b"\x81\x80" + counts + query[12:end] + answer, client)


def container(tree: pathlib.Path, config: dict[str, Any]) -> None:
    """The image's programs, started as an engine for containers starts them."""
    for folder in ("proc", "dev"):
        (tree / folder).mkdir()
        run("mount", "--rbind", f"/{folder}", tree / folder)
    # A name, because static programs are known to fail at this.
    (tree / "etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
    threading.Thread(target=name_server, daemon=True).start()
    url = "http://node1.example:3001"
    env = dict(setting.split("=", 1) for setting in config["Env"])
    env |= {"MMAPD_NODE__ADVERTISE": url, "MMAPD_AUTH__OPEN": "true"}
    user, group = config["User"].split(":")
    enter = ["/usr/bin/unshare", f"--root={tree}", f"--wd={config['WorkingDir']}", f"--setuid={user}", f"--setgid={group}"]
    node = Running(*enter, *config["Entrypoint"], env=env)
    node.wait_for("(serving)")
    client = [*enter, "/usr/local/bin/mmapctl", "--endpoints", url]
    run(*client, "put", "color", "blue", env=env)
    need(run(*client, "get", "color", env=env).strip() == "blue", "mmapctl reads something else than it wrote")
    node.terminate()
    print("the image's node serves its client")


def main() -> None:
    if len(sys.argv) == 3 and sys.argv[1] == "--inside":
        work = pathlib.Path(sys.argv[2])
        raise_loopback()
        run("mount", "-t", "proc", "proc", work / "debian/proc")
        newcomer(work / "debian")
        administrator(work / "debian")
        container(work / "image", json.loads((work / "image.json").read_text()))
        return
    need(len(sys.argv) == 1, "takes no arguments")
    install()
    with tempfile.TemporaryDirectory() as name:
        work = pathlib.Path(name)
        work.chmod(0o755)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            system = pool.submit(debian, work / "debian")
            make()
            folder = programs(work)
            check_documents(folder, work)
            components(folder)
            image(work)
            lint()
            system.result()
        fetch(work / "debian", one("*.deb"), "curl")
        code = subprocess.run(isolated("tests.deploy.packages", "--inside", name), cwd=ROOT, check=False).returncode
        if code != 0:
            sys.exit(code)
    print("packages: all checks passed")


if __name__ == "__main__":
    main()
