# Follows the Python blocks of docs/recipes/queues.md. Its argument selects what it does until it is killed.
# ruff: noqa: F821
# mypy: disable-error-code="name-defined"
import os
import sys
import time


def record(*words):
    # One write, because all workers append to the same file.
    os.write(1, f"{os.getpid()} {' '.join(words)}\n".encode())


def handle(job):
    record("begin", job["name"])
    if job.get("key"):
        db.put(job["key"], {"name": f"{job['name']}-again"})
    record("end", job["name"])


def use_slot():
    record("begin", "slot")
    time.sleep(0.05)
    record("end", "slot")


if sys.argv[1] == "produce":
    for name in sys.stdin:
        enqueue({"name": name.strip()})
elif sys.argv[1] == "work":
    work(handle)
elif sys.argv[1] == "slots":
    while True:
        in_slot(use_slot)
else:
    for _ in range(4):
        with db.lock("poison/", any=True) as job:
            record(str(may_run(job)).lower())
