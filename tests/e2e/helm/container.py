"""Runs a process as a container runtime does. The kubelet stand-in starts this script in new namespaces.

Its argument is a JSON file with the root, the mounts, the user and the command.
"""

import ctypes
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

PR_SET_NO_NEW_PRIVS = 38


def mount(*arguments: object) -> None:
    subprocess.run(["mount", *map(str, arguments)], check=True)


def main(file: Path) -> None:
    spec = json.loads(file.read_text())
    # /proc still belongs to the kubelet's namespace, so this is the ID by which it can signal us.
    file.with_name("pid").write_text(os.readlink("/proc/self"))
    root = Path(spec["root"])
    mount("--bind", "-o", "ro" if spec["read_only"] else "rw", root, root)
    mount("-t", "proc", "proc", root / "proc")
    for source, target, read_only in spec["mounts"]:
        mount("--bind", "-o", "ro" if read_only else "rw", source, f"{root}{target}")
    socket.sethostname(spec["hostname"])
    if ctypes.CDLL(None).prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0):
        sys.exit("prctl failed")
    os.environ["PATH"] = spec["env"]["PATH"]
    # `execvpe` imports a module, which is impossible after `chroot`.
    os.get_exec_path()
    os.chroot(root)
    os.chdir(spec["directory"])
    os.setgroups(spec["groups"])
    os.setgid(spec["group"])
    # This also drops all capabilities.
    os.setuid(spec["user"])
    os.execvpe(spec["command"][0], spec["command"], spec["env"])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
