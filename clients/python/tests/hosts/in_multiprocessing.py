"""The children inherit the client, the cache, a lock and a registration, and close them."""

import multiprocessing

from workload import PREFIX, Worker, repeat

worker = Worker()


def child() -> None:
    assert held.lost and not registration.active
    with worker.db:
        repeat(worker.round)


with (
    worker.db as db,
    db.lock(f"{PREFIX}parent") as held,
    db.register(f"{PREFIX}service", "here") as registration,
):
    children = [multiprocessing.get_context("fork").Process(target=child) for _ in range(2)]
    for process in children:
        process.start()
    for process in children:
        process.join()
        assert process.exitcode == 0
    held.put(f"{PREFIX}parent", "still held")
    assert registration.active and db.get(f"{PREFIX}service")
