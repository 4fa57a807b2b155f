#!/usr/bin/env python3
"""How many instructions a request takes, beside the figures that were committed.

    python3 benches/instructions.py target/release/mmapd            compares
    python3 benches/instructions.py target/release/mmapd --write    makes the figures of now the committed ones

A node alone runs under valgrind's cachegrind, which counts what its processor does and knows no
time: the same requests take the same instructions, whatever else the machine does. One run sends
some of each kind of request on one connection, which warms caches and tables, and every other run
many more of one kind; the difference is theirs. A figure above the committed one by more than the
tolerance is a regression; one below it by as much is good news that should be committed.

The serial part of a put is what it takes within the steps of the node, which only one thread at a
time may run. It limits a machine with many cores. Callgrind counts it with one put per batch,
because the batch size of concurrent puts depends on disk latency and on the scheduler.
"""

import argparse
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

from team_clients import Node, client

HERE = pathlib.Path(__file__).resolve().parent
FIGURES = HERE.parent / "benches" / "instructions.json"
# The clock of the node ticks on while valgrind is slow, and threads take turns as they like.
TOLERANCE = 0.15
WARM, COUNTED = 100, 2000
DEADLINE = 120

KINDS = ("put", "linearizable get", "local get", "grpc put", "grpc range")
WHOLE = ["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]
SERIAL = ["--tool=callgrind", "--callgrind-out-file=/dev/null", "--toggle-collect=*NodeLoop as *Runnable>::run"]
# The steps also handle ticks, whose number depends on the speed of the machine.
RARE_TICKS = {"MMAPD_RAFT__TICK": "1s", "MMAPD_RAFT__HEARTBEAT": "1s", "MMAPD_RAFT__ELECTION_TIMEOUT": "5s"}


def instructions(binary, requests, tool=WHOLE, settings=None):
    """What a node's whole life takes, with these requests in it."""
    with tempfile.TemporaryDirectory() as folder:
        node = Node(binary, pathlib.Path(folder) / "data")
        log = pathlib.Path(folder) / "log"
        with open(log, "wb") as errors:
            process = subprocess.Popen(
                ["valgrind", *tool, binary, "--config", node.config, "--log-level", "error"],
                cwd=folder, stdin=subprocess.DEVNULL, stdout=errors, stderr=errors,
                # valgrind has less room for maps than a process has alone.
                env={**os.environ, "MMAPD_STORAGE__MAP_MAX": "1GiB", "MMAPD_STORAGE__QUOTA": "256MiB",
                     **(settings or {})})
            try:
                drive(process, node, requests)
                process.terminate()
                code = process.wait(DEADLINE)
            finally:
                process.kill()
                process.wait()
        said = log.read_text(errors="replace")
        found = re.search(r"I +refs: +([\d,]+)", said)
        if code or not found:
            sys.exit(f"the node ended with {code} under valgrind: {said[-2000:]}")
        return int(found.group(1).replace(",", ""))


def drive(process, node, requests):
    token, end = None, time.monotonic() + DEADLINE
    while token is None:
        if process.poll() is not None or time.monotonic() > end:
            sys.exit("the node did not start under valgrind")
        try:
            token = node.create_team()
        except ConnectionRefusedError:
            time.sleep(0.2)
    connections = {kind: client(node, token, kind) for kind in dict(requests)}
    for kind, number in requests:
        connections[kind].send(kind, number)
        connections[kind].receive()


def measure(binary):
    warm = [(kind, number) for kind in KINDS for number in range(WARM)]
    least = instructions(binary, warm)
    more = {kind: instructions(binary, warm + [(kind, number) for number in range(COUNTED)]) for kind in KINDS}
    figures = {kind: (all_of_it - least) // COUNTED for kind, all_of_it in more.items()}
    few, many = (instructions(binary, [("put", number) for number in range(count)], SERIAL, RARE_TICKS)
                 for count in (2 * WARM, 2 * WARM + COUNTED))
    if not few:
        sys.exit(f"callgrind found no steps of the node: {SERIAL[-1]}")
    return figures | {"serial part of a put": (many - few) // COUNTED}


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("--write", action="store_true")
    arguments = parser.parse_args()
    if shutil.which("valgrind") is None:
        sys.exit("valgrind is missing: apt-get install valgrind")
    figures = measure(arguments.binary.resolve())
    if arguments.write:
        FIGURES.write_text(json.dumps(figures, indent=2) + "\n")
    committed = json.loads(FIGURES.read_text())
    worse = False
    for kind, now in figures.items():
        ratio = now / committed[kind]
        word = "ok"
        if ratio > 1 + TOLERANCE:
            word, worse = "REGRESSION", True
        elif ratio < 1 - TOLERANCE:
            word = "better: commit it with --write"
        print(f"{kind}: {now} instructions, {ratio:.2f} of {committed[kind]}: {word}")
    if worse:
        sys.exit("requests take more instructions than they did")


if __name__ == "__main__":
    main()
