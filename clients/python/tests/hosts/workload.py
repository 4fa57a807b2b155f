"""The round that tests/e2e/clients/hosts/harness.py describes, for both clients."""

import asyncio
import os
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import mmapd

PREFIX = os.environ["HOST_PREFIX"]


def check_user(number: int, entry: mmapd.Entry | None) -> None:
    assert entry and (entry.key, entry.text) == (f"{PREFIX}users/{number}", str(number)), f"{number} gave {entry}"


class Worker:
    def __init__(self) -> None:
        self.db = mmapd.connect()
        self.config = self.db.cache(f"{PREFIX}config/")
        self.rounds = 0

    def round(self) -> str:
        phase = self.config[f"{PREFIX}config/phase"].text
        for number in random.sample(range(100), 10):
            check_user(number, self.db.get(f"{PREFIX}users/{number}"))
        with self.db.lock(f"{PREFIX}lock") as held:
            counter = held.get(f"{PREFIX}counter")
            assert counter
            held.put(counter.key, counter.json() + 1)
            self.rounds += 1
            held.put(f"{PREFIX}workers/{os.getpid()}", {"rounds": self.rounds, "phase": phase})
        return phase


class AsyncWorker:
    def __init__(self) -> None:
        self.db = mmapd.aio.connect()
        self.rounds = 0

    async def start(self) -> None:
        self.config = await self.db.cache(f"{PREFIX}config/")

    async def read(self, number: int) -> None:
        check_user(number, await self.db.get(f"{PREFIX}users/{number}"))

    async def round(self) -> str:
        phase = self.config[f"{PREFIX}config/phase"].text
        await asyncio.gather(*map(self.read, random.sample(range(100), 10)))
        async with self.db.lock(f"{PREFIX}lock") as held:
            counter = await held.get(f"{PREFIX}counter")
            assert counter
            await held.put(counter.key, counter.json() + 1)
            self.rounds += 1
            await held.put(f"{PREFIX}workers/async-{os.getpid()}", {"rounds": self.rounds, "phase": phase})
        return phase


def repeat(one_round: Callable[[], str], threads: int = 1) -> None:
    with ThreadPoolExecutor(threads) as pool:
        while set(pool.map(lambda _: one_round(), range(threads))) != {"stop"}:
            time.sleep(0.1)
