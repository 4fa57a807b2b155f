"""One archive directory for users with different IDs. As root:  python3 -m tests.e2e.archive.shared_directory PATH_TO_MMAPD"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.e2e.archive.harness import archived
from tests.support.commands import run
from tests.support.nodes import Mmapd

GROUP = 60900
FIRST = 60901
SECOND = 60902


def as_user(directory: Path, user: int, group: int) -> Path:
    """A program that runs mmapd as `user` with the supplementary `group`, and with the systemd unit's umask."""
    program = directory / f"{user}-{group}"
    program.write_text(f'#!/bin/sh\numask 077\nexec setpriv --reuid={user} --regid={user} --groups={group} '
                       f'{directory}/mmapd "$@"\n')
    program.chmod(0o755)
    return program


def lists(program: Path, archive: Path) -> bool:
    done = subprocess.run([program, "backups", f"--from={archive}"], env={"PATH": os.environ["PATH"]}, cwd="/",
                          capture_output=True, text=True, check=False)
    assert not done.returncode or "Permission denied" in done.stderr, done.stderr
    return not done.returncode


def check(directory: Path, mode: int, *, is_shared: bool) -> None:
    mount = directory / f"mount-{mode:o}"
    mount.mkdir()
    os.chown(mount, 0, GROUP)
    mount.chmod(mode)
    archive = mount / "mmapd"
    settings = {"MMAPD_BACKUP__URL": str(archive), "MMAPD_BACKUP__INTERVAL": "100ms"}
    cluster = Mmapd(as_user(directory, FIRST, GROUP), settings=settings)
    os.chown(cluster.folder, FIRST, FIRST)
    with cluster:
        for user in [FIRST, SECOND] if is_shared else [FIRST]:
            if user != FIRST:
                cluster.kill(0)
                run("chown", "-R", f"{user}:{user}", cluster.folder)
                cluster.binary = as_user(directory, user, GROUP)
                cluster.start(0)
            archived(cluster)
            cluster.post("/v3/kv/put", {"key": b"user", "value": str(user).encode()})
            archived(cluster)
        assert not [path for path in (cluster.folder / "0").rglob("*") if path.stat().st_mode & 0o077]
    assert lists(as_user(directory, FIRST, GROUP), archive)
    assert lists(as_user(directory, SECOND, GROUP), archive) == is_shared
    assert not lists(as_user(directory, SECOND, SECOND), archive)
    others = 0o007 if is_shared else 0o077
    assert not [path for path in mount.rglob("*") if path.stat().st_mode & others]
    print(f"an archive in a directory with mode {mode:o} is {'shared with its group' if is_shared else 'private'}")


def check_reading_group(directory: Path) -> None:
    archive = directory / "read-only"
    archive.mkdir()
    os.chown(archive, FIRST, GROUP)
    archive.chmod(0o2750)
    settings = {"MMAPD_BACKUP__URL": str(archive), "MMAPD_BACKUP__INTERVAL": "100ms"}
    # The node need not be in the group.
    cluster = Mmapd(as_user(directory, FIRST, FIRST), settings=settings)
    os.chown(cluster.folder, FIRST, FIRST)
    with cluster:
        archived(cluster)
    assert lists(as_user(directory, SECOND, GROUP), archive)
    assert not lists(as_user(directory, SECOND, SECOND), archive)
    assert not [path for path in archive.rglob("*") if path.stat().st_mode & 0o027]
    print("an archive in a directory with mode 2750 is read-only for its group")


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        # The build directory may be private.
        shutil.copy(sys.argv[1], directory / "mmapd")
        for mode in (0o2770, 0o2775, 0o770):
            check(directory, mode, is_shared=True)
        for mode in (0o775, 0o1777):
            check(directory, mode, is_shared=False)
        check_reading_group(directory)


if __name__ == "__main__":
    main()
