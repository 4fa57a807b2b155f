"""Runs the commands of tests/e2e/clients/faults.py, which describes them, with the `blocking` or `asyncio` client."""

import asyncio
import inspect
import json
import sys
import time
from typing import Any

import mmapd


async def result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


class Driver:
    db: Any = None
    cache: Any
    held: Any

    async def run(self, command: str, name: str, ttl: int) -> object:
        match command:
            case "connect":
                if self.db:
                    await result(self.db.close())
                connect = mmapd.aio.connect if sys.argv[1] == "asyncio" else mmapd.connect
                self.db = connect(name, timeout=2, deadline=120, idle_timeout=3)
            case "increment":
                return await result(self.db.update(name, lambda n: (n or 0) + 1))
            case "register":
                await result(self.db.register(name, "here", ttl=ttl))
            case "cache":
                self.cache = await result(self.db.cache(name))
            case "snapshot":
                current_at = time.time() - self.cache.age
                snapshot = self.cache.snapshot()
                return [snapshot.revision, current_at, {key: entry.text for key, entry in snapshot.items()}]
            case "lock":
                self.held = await result(self.db.lock(name, ttl=ttl))
                return [self.held.token, time.time()]
            case "write":
                return await result(self.held.put(name, self.held.token))
            case "lost":
                return self.held.lost
            case "wait-lost":
                await result(self.held.wait_lost())
                return time.time()
            case "unlock":
                await result(self.held.close())
            case _:
                raise ValueError(command)
        return None


async def main() -> None:
    driver = Driver()
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            reply = await driver.run(*json.loads(line))
        except mmapd.Error as error:
            reply = {"error": error.code or str(error)}
        print(json.dumps(reply), flush=True)


asyncio.run(main())
