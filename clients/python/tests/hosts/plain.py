"""Both clients without a host, so that released packages can run too."""

import asyncio

from workload import AsyncWorker, Worker, repeat


async def in_asyncio() -> None:
    worker = AsyncWorker()
    async with worker.db:
        await worker.start()
        while await worker.round() != "stop":
            await asyncio.sleep(0.1)


async def main() -> None:
    worker = Worker()
    with worker.db:
        await asyncio.gather(in_asyncio(), asyncio.to_thread(repeat, worker.round))


asyncio.run(main())
