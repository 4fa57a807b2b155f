"""Makes the packages, and tries them in an empty Debian as somebody who has only the README.

    python3 tests/deploy/packages.py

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
import time
import urllib.request
from typing import Any

import docs_check

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
PACKAGES = ROOT / "target/packages"
# Programs and the Debian packages that bring them.
TOOLS = {"debootstrap": "debootstrap", "ip": "iproute2", "lintian": "lintian", "objdump": "binutils", "skopeo": "skopeo",
         "systemctl": "systemd"}
NODE = "http://127.0.0.1:3001"
# For somebody who has the programs, until the first value is written.
FIRST_WRITE = 120
PATIENCE = 30
# What a login sets, and nothing else: settings of this machine are not the newcomer's.
LOGIN = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LC_ALL": "C.UTF-8",
         "DEBIAN_FRONTEND": "noninteractive"}


def need(holds: object, what: str) -> None:
    if not holds:
        sys.exit(f"packages: {what}")


def run(*command: object, typed: str = "", cwd: pathlib.Path = ROOT, env: dict[str, str] | None = None) -> str:
    """Its output; ends everything when it fails."""
    done = subprocess.run([str(part) for part in command], check=False, text=True, input=typed, stdout=subprocess.PIPE,
                          stderr=subprocess.STDOUT, cwd=cwd, env=env)
    need(done.returncode == 0, f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}")
    return done.stdout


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
        linked = run("objdump", "--dwarf=links", "--dwarf=follow-links", program)
        need("found separate debug info" in linked.lower() and "does not match" not in linked, f"{name}.debug: {linked}")
    return folder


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
    return run("chroot", root, "bash", "-c", f"cd /root && {command}", env=LOGIN, typed=typed)


class Running:
    """A program that goes on, in a terminal of its own."""

    def __init__(self, *command: object, env: dict[str, str]) -> None:
        self.name = " ".join(map(str, command))
        self.said = ""
        self.process = subprocess.Popen([str(part) for part in command], text=True, env=env, stdin=subprocess.PIPE,
                                        stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def type(self, line: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def wait_for(self, pattern: str) -> str:
        """Reads on until it has said this; answers the first group."""
        assert self.process.stdout
        # Ends the wait too, because nothing is left to read.
        watchdog = threading.Timer(PATIENCE, self.process.kill)
        watchdog.start()
        try:
            for line in self.process.stdout:
                self.said += line
                found = re.search(pattern, line)
                if found:
                    return found[1]
        finally:
            watchdog.cancel()
        sys.exit(f"packages: {self.name} did not say {pattern} within {PATIENCE} s:\n{self.said}")

    def end(self) -> None:
        """As a service is stopped."""
        self.process.terminate()
        rest, _ = self.process.communicate(timeout=PATIENCE)
        need(self.process.returncode == 0, f"{self.name} ended with {self.process.returncode}:\n{self.said}{rest}")


def http(path: str, value: bytes | None = None) -> str:
    request = urllib.request.Request(f"{NODE}/v1/keys/{path}", value, method="GET" if value is None else "PUT")
    with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
        return str(answer.read().decode())


def newcomer(root: pathlib.Path) -> None:
    """Types the commands of README.md down to its first chapter, and nothing else."""
    lines = (ROOT / "README.md").read_text().split("\n## ")[0].splitlines()
    fences = [number for number, line in enumerate(lines) if line.startswith("```")]
    shutil.copy(one("*.deb"), root / "root")
    playground, since, wrote = None, 0.0, False
    for begin, end in zip(fences[::2], fences[1::2], strict=True):
        if lines[begin] == "```console":
            need(playground, "README.md writes before anything runs")
            for example in docs_check.examples(lines, begin + 1, end):
                said = inside(root, example.command).splitlines()
                print(f"$ {example.command}", *said, sep="\n")
                need(docs_check.matches(example.output, said), f"README.md:{example.number} says {example.output}")
                if not wrote:
                    took, wrote = time.monotonic() - since, True
                    print(f"the first value was written {took:.1f} s after the installation")
                    need(took < FIRST_WRITE, f"that is more than {FIRST_WRITE} s")
            continue
        for command in lines[begin + 1:end]:
            # For those who have no package.
            if command.startswith("cargo "):
                continue
            print(f"$ {command}")
            if command.startswith("apt-get install "):
                # Apt asks whether to go on.
                inside(root, command, "y\n")
                since = time.monotonic()
            else:
                playground = Running("chroot", root, *command.split(), env=LOGIN)
                leader = playground.wait_for(r"^node (\d) leads")
    need(playground and wrote, "README.md writes nothing in its first section")
    assert playground
    playground.type(f"kill {leader}")
    print("after `kill`, node", playground.wait_for(r"^node (\d) leads"), "leads")
    playground.type("quit")
    playground.wait_for("(ending)")
    need(playground.process.wait(PATIENCE) == 0, "the playground failed")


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
    node.end()

    # No systemd runs in there. In its place this notes what the package asks of it.
    asked, systemctl = root / "root/asked", root / "usr/bin/systemctl"
    (root / "run/systemd/system").mkdir(parents=True)
    systemctl.write_text('#!/bin/sh\necho "$*" >>/root/asked\n')
    systemctl.chmod(0o755)
    install = "apt-get install --yes --reinstall ./mmapd_*.deb"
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
        node.end()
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
    node.end()
    print("the image's node serves its client")


def main() -> None:
    if len(sys.argv) == 3 and sys.argv[1] == "--inside":
        work = pathlib.Path(sys.argv[2])
        run("ip", "link", "set", "lo", "up")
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
            components(programs(work))
            image(work)
            lint()
            system.result()
        fetch(work / "debian", one("*.deb"), "curl")
        # What is started in there ends with it, whatever happens.
        alone = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        code = subprocess.run([*alone, sys.executable, __file__, "--inside", name], check=False).returncode
        if code != 0:
            sys.exit(code)
    print("packages: all checks passed")


if __name__ == "__main__":
    main()
