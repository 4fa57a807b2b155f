"""The client and the cache come from an event loop that ends before uvicorn starts its own."""

import asyncio
import sys
from typing import Any

import uvicorn
from workload import AsyncWorker

worker = AsyncWorker()


async def application(_scope: object, _receive: object, send: Any) -> None:
    phase = await worker.round()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": phase.encode()})


asyncio.run(worker.start())
uvicorn.run(application, fd=int(sys.argv[1]), lifespan="off", log_level="warning")
