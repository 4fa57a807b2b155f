"""Starts a prefork worker, whose processes inherit the client and the cache, and sends it rounds as tasks."""

import os
import subprocess
import sys
import tempfile

from celery import Celery
from workload import Worker, repeat

queue = os.environ.get("QUEUE") or tempfile.mkdtemp(dir=os.getcwd())
app = Celery(broker=f"sqla+sqlite:///{queue}/broker", backend=f"file://{queue}")
app.conf.worker_prefetch_multiplier = 0
worker = Worker()


def one_round() -> str:
    return worker.round()


task = app.task(one_round, name="round")


def three_rounds() -> str:
    results = [task.delay() for _ in range(3)]
    return str([result.get(timeout=120, interval=0.05) for result in results][-1])


if __name__ == "__main__":
    # Creates the broker's tables, before the worker could try the same.
    task.delay()
    arguments = "-m celery --quiet --app=in_celery worker --pool=prefork --concurrency=2"
    with subprocess.Popen([sys.executable, *arguments.split()], env={**os.environ, "QUEUE": queue}) as celery:
        try:
            repeat(three_rounds)
        finally:
            celery.terminate()
