"""Makes the packages of mmapd for this machine's architecture, in target/packages:

    python3 deploy/packages/build.py                   quick: the profile of the tests
    python3 deploy/packages/build.py --profile dist    for a release; `--trained` makes it faster

| file              | what it is                                                             |
|-------------------|------------------------------------------------------------------------|
| `*.deb`           | for Debian and Ubuntu: programs, service, manuals, completions         |
| `*.tar.gz`        | the programs and the manual, for any Linux                             |
| `*.whl`           | the programs for pip, as `mmapd-server`                                |
| `*.tgz`           | the programs for npm, as `mmapd-server-PLATFORM`                       |
| `*.oci.tar`       | an image, for `podman load`, `docker load` and `skopeo copy`           |
| `*.debug`         | what debuggers and profilers want to know about the programs           |
| `*.cdx.json`      | the crates and libraries that are linked in, as CycloneDX               |
| `*.profdata`      | with `--trained`: the counts that the programs were optimised by       |
| `SHA256SUMS`      | of all of these                                                        |

The programs are static, so they need nothing of the system. The same commit, toolchain, folder and counts
make the same bytes. Needs cargo, git, npm, binutils, dpkg and the static C library (Debian: libc6-dev).
"""

import argparse
import base64
import datetime
import email.utils
import gzip
import hashlib
import io
import json
import os
import pathlib
import re
import shlex
import shutil
import stat
import subprocess
import tarfile
import tempfile
import tomllib
import zipfile
from typing import Any, NamedTuple

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
HERE = ROOT / "deploy/packages"
OUT = ROOT / "target/packages"
PROGRAMS = ("mmapd", "mmapctl")
# Of Debian's package ca-certificates.
AUTHORITIES = pathlib.Path("/usr/share/ca-certificates/mozilla")
LICENCES = ("LICENSE", "LICENSE-APACHE", "LICENSE-MIT")
# The manual, and the files that operators need with it. They keep their paths.
DOCUMENTS = ("README.md", "CHANGELOG.md", "FORMATS.md", "SECURITY.md", "config.toml", "docs", "clients/python/README.md",
             "clients/typescript/README.md", "deploy/README.md", "deploy/grafana/mmapd.json", "deploy/haproxy",
             "deploy/helm/mmapd/values.yaml", "deploy/prometheus/alerts.yml", "deploy/prometheus/prometheus.yml",
             "deploy/node?.toml", "deploy/systemd", "deploy/tokens.toml")
# A relative link in Markdown: its text, and its path without the anchor.
LINK = re.compile(r"\[([^\[\]]+)\]\(([\w./-]+)(?:#[\w-]+)?\)")
# For each system and architecture: the wheel's platform tags, and npm's `os` and `cpu`.
# A static binary runs with any C library.
PLATFORMS = {
    ("linux", "amd64"): (("manylinux_2_17_x86_64", "musllinux_1_1_x86_64"), "linux", "x64"),
    ("linux", "arm64"): (("manylinux_2_17_aarch64", "musllinux_1_1_aarch64"), "linux", "arm64"),
    ("macos", "arm64"): (("macosx_11_0_arm64",), "darwin", "arm64"),
}
SUMMARY = "The binaries mmapd and mmapctl of the mmapd key-value store"


def run(*command: object, env: dict[str, str] | None = None) -> str:
    """What a command prints; a failure ends everything."""
    return subprocess.run([str(part) for part in command], check=True, text=True, stdout=subprocess.PIPE, cwd=ROOT,
                          env=env).stdout


class Release(NamedTuple):
    """What is packed."""

    version: str
    commit: str
    # Seconds since 1970. Everything that is made here is as old as the commit.
    time: int
    author: str
    # As Debian calls it. Images call the common ones the same.
    architecture: str
    about: dict[str, Any]
    system: str = "linux"

    @property
    def name(self) -> str:
        return f"mmapd-{self.version}-{self.system}-{self.architecture}"

    @property
    def date(self) -> str:
        return datetime.datetime.fromtimestamp(self.time, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Entry(NamedTuple):
    """A file of an archive, or a folder if it has no content."""

    path: str
    mode: int
    content: bytes | None = None
    owner: int = 0


def archive(entries: list[Entry], time: int) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for entry in entries:
            info = tarfile.TarInfo(entry.path)
            info.mode, info.mtime, info.uid, info.gid = entry.mode, time, entry.owner, entry.owner
            if entry.content is None:
                info.type = tarfile.DIRTYPE
            else:
                info.size = len(entry.content)
            tar.addfile(info, io.BytesIO(entry.content or b""))
    return buffer.getvalue()


def pack(content: bytes) -> bytes:
    return gzip.compress(content, mtime=0)


def current_commit() -> str:
    changed = run("git", "status", "--porcelain", "--untracked-files=no")
    return run("git", "rev-parse", "HEAD").strip() + ("-changed" if changed else "")


def cargo_environment(target: pathlib.Path = ROOT / "target") -> dict[str, str]:
    return {**os.environ, "MMAPD_COMMIT": current_commit(), "CARGO_TARGET_DIR": str(target),
            "CARGO_INCREMENTAL": "0", "REQUIRE_DASHBOARD": "1"}


def compile_static(name: str, profile: str, flag: str | None, target: pathlib.Path = ROOT / "target") -> str:
    """Builds a static binary, with the rustc flag for all crates. Returns cargo's JSON messages.

    train.py uses it too. With another command, cargo would compile again, and functions might not match the PGO profile.
    """
    env = cargo_environment(target)
    if flag:
        env["CARGO_ENCODED_RUSTFLAGS"] = flag
    # The flags after `--` apply only to the last crate, so the others are not compiled again.
    return run("cargo", "rustc", "--profile", profile, "--locked", "--bin", name,
               "--message-format", "json-render-diagnostics", "--",
               "-C", "target-feature=+crt-static", "-C", "strip=none", env=env)


def build(profile: str, trained: pathlib.Path | None, folder: pathlib.Path) -> str:
    """Puts the programs into the folder, and what they were stripped of into OUT.

    Returns the licences of the libraries in the dashboard.
    """
    made = ROOT / "target" / ("debug" if profile == "dev" else profile)
    flag = None
    if trained:
        flag = f"-Cprofile-use={trained.resolve()}"
        shutil.copy(trained, OUT / "mmapd.profdata")
    for name in PROGRAMS:
        # Cargo puts it where the one with shared libraries is, which tests may still need.
        shared, kept = made / name, folder / f"{name}.kept"
        if shared.exists():
            shared.rename(kept)
        try:
            said = compile_static(name, profile, flag)
            # A copy, because cargo uses the file again.
            shutil.copy(shared, folder / name)
        finally:
            if kept.exists():
                kept.rename(shared)
        debug = OUT / f"{name}.debug"
        run("objcopy", "--only-keep-debug", "--compress-debug-sections", folder / name, debug)
        run("strip", "--strip-all", folder / name)
        run("objcopy", f"--add-gnu-debuglink={debug}", folder / name)
    return dashboard_licences(said)


def dashboard_licences(messages: str) -> str:
    """The licences of the dashboard's libraries, found through the JSON messages of a cargo build."""
    [bundled] = [message["out_dir"] for message in map(json.loads, messages.splitlines())
                 if "out_dir" in message and "#mmapd-dashboard@" in message["package_id"]]
    return pathlib.Path(bundled, "files/licences.txt").read_text()


# The crates that are linked in


def toolchain(what: str) -> str:
    [found] = re.findall(rf"(?m)^{what}: (\S+)$", run("rustc", "--version", "--verbose"))
    return str(found)


def crates() -> list[dict[str, Any]]:
    """What cargo knows about each crate in the programs: not those that only run while building."""
    tree = run("cargo", "tree", "--locked", "--package", "mmapd", "--edges", "normal,no-proc-macro", "--prefix", "none",
               "--format", "{p}")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    # Without the platform it would download the crates of all others.
    known = json.loads(run("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform",
                           toolchain("host")))["packages"]
    return [crate for crate in known if (crate["name"], f"v{crate['version']}") in linked]


def components(release: Release, linked: list[dict[str, Any]], bundled: str) -> str:
    lock = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    sums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in lock}
    found: list[dict[str, Any]] = []
    for crate in linked:
        if crate["name"] == "mmapd":
            continue
        component = {"type": "library", "name": crate["name"], "version": crate["version"],
                     "purl": f"pkg:cargo/{crate['name']}@{crate['version']}",
                     "licenses": [{"expression": crate["license"].replace("/", " OR ")}]}
        checksum = sums[crate["name"], crate["version"]]
        if checksum:
            component["hashes"] = [{"alg": "SHA-256", "content": checksum}]
        found.append(component)
    found += [{"type": "library", "name": name, "version": version,
               "purl": f"pkg:npm/{name.replace('@', '%40')}@{version}", "licenses": [{"expression": licence}]}
              for name, version, licence in re.findall(r"(?m)^=== (\S+) (\S+) \((.*)\)$", bundled)]
    # The two libraries that come with the toolchain.
    libc = (os.confstr("CS_GNU_LIBC_VERSION") or "").removeprefix("glibc ")
    found += [{"type": "library", "name": "std", "version": toolchain("release"), "licenses": [{"expression": "MIT OR Apache-2.0"}]},
              {"type": "library", "name": "glibc", "version": libc, "licenses": [{"expression": "LGPL-2.1-or-later"}]}]
    return json.dumps({
        "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
        "metadata": {"timestamp": release.date,
                     "component": {"type": "application", "name": "mmapd", "version": release.version,
                                   "purl": f"pkg:cargo/mmapd@{release.version}",
                                   "licenses": [{"expression": release.about["license"]}]}},
        "components": found,
    }, indent=1) + "\n"


def notices(linked: list[dict[str, Any]]) -> str:
    """The licences of the crates, which ask for a copy of themselves. Equal ones stand once."""
    texts: dict[str, list[str]] = {}
    for crate in linked:
        folder = pathlib.Path(crate["manifest_path"]).parent
        files = sorted(file for file in folder.iterdir()
                       if re.match(r"(?i)(un)?licen[cs]e|copy(ing|right)|notice", file.name) and file.is_file())
        # Who may choose takes the short one.
        short = [file for file in files if "apache" not in file.name.lower()]
        for file in short or files:
            text = file.read_text(errors="replace").strip()
            texts.setdefault(text, []).append(f"{crate['name']} {crate['version']}")
    parts = [f"{', '.join(sorted(set(users)))}:\n\n{text}\n" for text, users in texts.items()]
    return f"\n{'-' * 80}\n\n".join(sorted(parts))


# The packages


def without_dead_links(page: str, shipped: list[str]) -> str:
    """The page's text. A link to a file that is not shipped becomes the file's path in the repository."""

    def replace(link: re.Match[str]) -> str:
        target = os.path.normpath(os.path.join(os.path.dirname(page), link[2]))
        return link[0] if target in shipped else f"{link[1]} (`{target}` in the repository)"

    return LINK.sub(replace, (ROOT / page).read_text(encoding="utf-8"))


def documents() -> dict[str, bytes]:
    paths = run("git", "ls-files", "--", *DOCUMENTS).splitlines()
    return {path: without_dead_links(path, paths).encode() if path.endswith(".md") else (ROOT / path).read_bytes()
            for path in paths}


def program_entries(directory: str, folder: pathlib.Path) -> list[Entry]:
    return [Entry(f"{directory}/{name}", 0o755, (folder / name).read_bytes()) for name in PROGRAMS]


def licence_entries(directory: str, third_party: str) -> list[Entry]:
    own = [Entry(f"{directory}/{name}", 0o644, (ROOT / name).read_bytes()) for name in LICENCES]
    return [*own, Entry(f"{directory}/LICENSE-THIRD-PARTY", 0o644, third_party.encode())]


def tarball(release: Release, folder: pathlib.Path, third_party: str) -> None:
    top = release.name
    entries = [Entry(top, 0o755), *program_entries(top, folder), *licence_entries(top, third_party)]
    entries += [Entry(f"{top}/{path}", 0o644, content) for path, content in documents().items()]
    (OUT / f"{top}.tar.gz").write_bytes(pack(archive(entries, release.time)))


def wheel(release: Release, folder: pathlib.Path, third_party: str) -> None:
    """The binaries are the wheel's scripts, so no Python process stands between them and their signals."""
    tags, _, _ = PLATFORMS[release.system, release.architecture]
    name = f"mmapd_server-{release.version}"
    info = f"{name}.dist-info"
    licences = licence_entries(f"{info}/licenses", third_party)
    metadata = ["Metadata-Version: 2.4", "Name: mmapd-server", f"Version: {release.version}", f"Summary: {SUMMARY}",
                f"License-Expression: {release.about['license']}",
                *(f"License-File: {os.path.basename(entry.path)}" for entry in licences)]
    about = ["Wheel-Version: 1.0", "Generator: mmapd", "Root-Is-Purelib: false", *(f"Tag: py3-none-{tag}" for tag in tags)]

    def text(file: str, lines: list[str]) -> Entry:
        return Entry(f"{info}/{file}", 0o644, "".join(f"{line}\n" for line in lines).encode())

    def record(path: str, content: bytes) -> str:
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        return f"{path},sha256={digest},{len(content)}"

    entries = [*program_entries(f"{name}.data/scripts", folder), *licences, text("METADATA", metadata), text("WHEEL", about)]
    entries.append(text("RECORD", [*(record(entry.path, entry.content or b"") for entry in entries), f"{info}/RECORD,,"]))
    time = datetime.datetime.fromtimestamp(release.time, datetime.UTC).timetuple()[:6]
    with zipfile.ZipFile(OUT / f"{name}-py3-none-{'.'.join(tags)}.whl", "w") as file:
        for entry in entries:
            member = zipfile.ZipInfo(entry.path, time)
            # pip ignores the mode of a member that is not marked as a regular file.
            member.external_attr = (stat.S_IFREG | entry.mode) << 16
            file.writestr(member, entry.content or b"", zipfile.ZIP_DEFLATED)


def npm(release: Release, folder: pathlib.Path, third_party: str) -> None:
    """The package has no install script. `mmapd/testing` finds it by its name."""
    _, system, cpu = PLATFORMS[release.system, release.architecture]
    name = f"mmapd-server-{system}-{cpu}"
    manifest = {
        "name": name, "version": release.version, "description": SUMMARY, "license": release.about["license"],
        "os": [system], "cpu": [cpu], "bin": {program: f"bin/{program}" for program in PROGRAMS},
        # Yarn would otherwise leave the binaries in a zip file.
        "preferUnplugged": True,
    }
    entries = [Entry("package/package.json", 0o644, f"{json.dumps(manifest, indent=2)}\n".encode()),
               *program_entries("package/bin", folder), *licence_entries("package", third_party)]
    (OUT / f"{name}-{release.version}.tgz").write_bytes(pack(archive(entries, release.time)))


def image_contents(folder: pathlib.Path, third_party: str) -> tuple[list[Entry], dict[str, Any]]:
    """The image's files and its configuration, which is that of the last stage of deploy/Dockerfile."""
    last = (ROOT / "deploy/Dockerfile").read_text().split("\nFROM ")[-1].replace("\\\n", " ")
    said = dict(re.findall(r"(?m)^([A-Z]+) +(.*)$", last))
    owner, volume = int(said["USER"].split(":")[0]), said["VOLUME"]

    def pairs(word: str) -> dict[str, str]:
        return dict(pair.split("=", 1) for pair in shlex.split(said[word]))

    licences = "".join((ROOT / name).read_text() + "\n" for name in LICENCES) + third_party
    entries = [Entry(path, 0o755) for path in ("usr", "usr/local", "usr/local/bin")]
    entries += program_entries("usr/local/bin", folder)
    entries += [Entry(path, 0o755) for path in ("usr/share", "usr/share/doc", "usr/share/doc/mmapd")]
    entries.append(Entry("usr/share/doc/mmapd/copyright", 0o644, licences.encode()))
    # Where programs look for the authorities that sign certificates of public servers. Not the list of
    # this machine, which may trust more of them.
    entries += [Entry(path, 0o755) for path in ("etc", "etc/ssl", "etc/ssl/certs")]
    authorities = b"".join(file.read_bytes() for file in sorted(AUTHORITIES.glob("*.crt")))
    entries.append(Entry("etc/ssl/certs/ca-certificates.crt", 0o644, authorities))
    # For the playground.
    entries.append(Entry("tmp", 0o1777))
    entries += [Entry("var", 0o755), Entry("var/lib", 0o755), Entry(volume.strip("/"), 0o700, owner=owner)]
    return entries, {
        "User": said["USER"], "ExposedPorts": {f"{said['EXPOSE']}/tcp": {}}, "Volumes": {volume: {}},
        "Env": ["PATH=/usr/local/bin", *(f"{name}={value}" for name, value in pairs("ENV").items())],
        "Entrypoint": json.loads(said["ENTRYPOINT"]), "WorkingDir": said["WORKDIR"], "StopSignal": said["STOPSIGNAL"],
        "Labels": pairs("LABEL"),
    }


def image(release: Release, folder: pathlib.Path, third_party: str) -> None:
    """Writes the image as an OCI archive."""
    entries, runtime = image_contents(folder, third_party)
    runtime["Labels"] |= {"org.opencontainers.image.version": release.version,
                          "org.opencontainers.image.revision": release.commit}
    (OUT / f"{release.name}.oci.tar").write_bytes(oci_archive(release, "mmapd", entries, runtime))


def oci_archive(release: Release, name: str, entries: list[Entry], runtime: dict[str, Any]) -> bytes:
    """The image localhost/NAME:VERSION, with one layer."""
    layer = archive(entries, release.time)

    blobs: dict[str, bytes] = {}

    def blob(kind: str, content: bytes) -> dict[str, Any]:
        digest = hashlib.sha256(content).hexdigest()
        blobs[f"blobs/sha256/{digest}"] = content
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    def as_json(value: object) -> bytes:
        return json.dumps(value, sort_keys=True).encode()

    layers = [blob("layer.v1.tar+gzip", pack(layer))]
    config = blob("config.v1+json", as_json({
        "created": release.date, "architecture": release.architecture, "os": "linux",
        "config": runtime,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }))
    manifest = blob("manifest.v1+json", as_json({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
                                                 "config": config, "layers": layers}))
    tag = f"localhost/{name}:{release.version}"
    manifest["annotations"] = {"org.opencontainers.image.ref.name": release.version,
                               "io.containerd.image.name": tag}

    def path(descriptor: dict[str, Any]) -> str:
        return f"blobs/{descriptor['digest'].replace(':', '/')}"

    files = {
        "oci-layout": as_json({"imageLayoutVersion": "1.0.0"}),
        "index.json": as_json({"schemaVersion": 2, "manifests": [manifest]}),
        # Not of OCI: the list that Docker reads where it stores images in its own, older way.
        "manifest.json": as_json([{"Config": path(config), "RepoTags": [tag], "Layers": [path(one) for one in layers]}]),
        **blobs,
    }
    parts = [Entry("blobs", 0o755), Entry("blobs/sha256", 0o755)]
    parts += [Entry(file, 0o644, content) for file, content in files.items()]
    return archive(parts, release.time)


def deb(release: Release, folder: pathlib.Path, third_party: str) -> None:
    tree = folder / "deb"

    def put(path: str, content: str | bytes, mode: int = 0o644) -> None:
        file = tree / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        file.chmod(mode)

    def zipped(text: str) -> bytes:
        return pack(text.encode())

    man = folder / "man"
    man.mkdir()
    for name in PROGRAMS:
        program = folder / name
        put(f"usr/bin/{name}", program.read_bytes(), 0o755)
        for shell, path in (("bash", f"bash-completion/completions/{name}"), ("zsh", f"zsh/vendor-completions/_{name}"),
                            ("fish", f"fish/vendor_completions.d/{name}.fish")):
            put(f"usr/share/{path}", run(program, "completions", shell))
        run(program, "man", "--dir", man)
    for page in sorted(man.iterdir()):
        put(f"usr/share/man/man1/{page.name}.gz", zipped(page.read_text()))

    systemd = ROOT / "deploy/systemd"
    unit = (systemd / "mmapd.service").read_text()
    put("usr/lib/systemd/system/mmapd.service", unit.replace("/usr/local/bin/", "/usr/bin/"))
    put("usr/lib/sysusers.d/mmapd.conf", (systemd / "mmapd.sysusers").read_text())
    put("etc/mmapd/mmapd.toml", (systemd / "mmapd.toml").read_text())
    put("DEBIAN/conffiles", "/etc/mmapd/mmapd.toml\n")

    about = "usr/share/doc/mmapd"
    for path, content in documents().items():
        put(f"{about}/{path}", content)
    put(f"{about}/changelog.gz", zipped((ROOT / "CHANGELOG.md").read_text()))
    version = f"{release.version}-1"
    date = email.utils.formatdate(release.time)
    put(f"{about}/changelog.Debian.gz", zipped(
        f"mmapd ({version}) unstable; urgency=medium\n\n  * changelog.gz says what is new. The commit is\n"
        f"    {release.commit}.\n\n"
        f" -- {release.author}  {date}\n"))
    put(f"{about}/copyright",
        f"{(ROOT / 'LICENSE').read_text()}\nThe Apache License is in /usr/share/common-licenses/Apache-2.0.\n\n"
        f"{(ROOT / 'LICENSE-MIT').read_text()}\nThe programs contain the C library of GNU, under the terms in "
        f"/usr/share/common-licenses/LGPL-2.1, and\nthese libraries:\n\n{third_party}")

    for script in ("postinst", "prerm", "postrm"):
        put(f"DEBIAN/{script}", (HERE / "debian" / script).read_text(), 0o755)
    put("usr/share/lintian/overrides/mmapd", (HERE / "debian/lintian-overrides").read_text())
    size = sum(file.stat().st_size for file in tree.rglob("*") if file.is_file()) // 1024
    control = (HERE / "debian/control").read_text()
    put("DEBIAN/control", f"Package: mmapd\nVersion: {version}\nArchitecture: {release.architecture}\n"
        f"Maintainer: {release.author}\nInstalled-Size: {size}\n{control}")
    files = sorted(file for file in tree.rglob("*") if file.is_file() and "DEBIAN" not in file.parts)
    put("DEBIAN/md5sums", "".join(
        f"{hashlib.md5(file.read_bytes()).hexdigest()}  {file.relative_to(tree)}\n" for file in files))
    run("dpkg-deb", "--root-owner-group", "--build", tree, OUT, env={**os.environ, "SOURCE_DATE_EPOCH": str(release.time)})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--profile", default="release", help="of cargo: release, or dist for what is shipped")
    parser.add_argument("--trained", type=pathlib.Path, metavar="FILE", help="the counts of benches/end_to_end/train.py")
    arguments = parser.parse_args()
    profile, trained = arguments.profile, arguments.trained
    if trained and (profile != "dist" or not trained.is_file() or OUT.resolve() in trained.resolve().parents):
        parser.error("--trained needs --profile dist, and a file outside of target/packages")
    os.umask(0o022)
    shutil.rmtree(OUT, ignore_errors=True)
    OUT.mkdir(parents=True)
    about = json.loads(run("cargo", "metadata", "--locked", "--no-deps", "--format-version", "1"))["packages"]
    [about] = [crate for crate in about if crate["name"] == "mmapd"]
    commit = current_commit()
    time, author = run("git", "log", "-1", "--format=%ct%n%an <%ae>").splitlines()
    release = Release(about["version"], commit, int(time), author, run("dpkg", "--print-architecture").strip(), about)
    with tempfile.TemporaryDirectory(dir=OUT.parent) as name:
        folder = pathlib.Path(name)
        bundled = build(profile, trained, folder)
        linked = crates()
        (OUT / f"mmapd-{release.version}.cdx.json").write_text(components(release, linked, bundled))
        third_party = f"{notices(linked)}\n{bundled}"
        repacks = (wheel, npm) if (release.system, release.architecture) in PLATFORMS else ()
        for make in (tarball, image, deb, *repacks):
            make(release, folder, third_party)
    sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in sorted(OUT.iterdir())]
    (OUT / "SHA256SUMS").write_text("".join(sums))
    for file in sorted(OUT.iterdir()):
        print(f"{file.stat().st_size / 1e6:8.1f} MB  {file.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
