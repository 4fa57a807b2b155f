"""10,000 reads at once under a lock, in `asyncio` or in `threads`, with too few descriptors for an unbounded pool."""

import asyncio
import resource
import sys
from concurrent.futures import ThreadPoolExecutor

from workload import PREFIX, AsyncWorker, check_user

import mmapd

NUMBERS = [number % 100 for number in range(10_000)]


async def in_asyncio() -> None:
    worker = AsyncWorker()
    async with worker.db as db, db.lock(f"{PREFIX}lock"):
        await asyncio.gather(*map(worker.read, NUMBERS))


def in_threads() -> None:
    with mmapd.connect() as db, db.lock(f"{PREFIX}lock"), ThreadPoolExecutor(500) as pool:
        list(pool.map(lambda number: check_user(number, db.get(f"{PREFIX}users/{number}")), NUMBERS))


resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
if sys.argv[1] == "asyncio":
    asyncio.run(in_asyncio())
else:
    in_threads()
