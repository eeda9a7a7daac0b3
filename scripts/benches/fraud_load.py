"""The load generator process for the fraud benchmark. It extends `benches.load` with direct scoring
requests like those that a node sends.
"""

import asyncio
import time
from typing import Any

import aiohttp
import msgspec
import uvloop

from benches.load import Load, percentile, serve, take
from tallystick.common.clock import unix_ms
from tallystick.network.wire.score_request import PATH, Question
from tallystick.server.process.supervisor import tune_collector

BATCH = 100
"""Payments per request. Large batches produce few blocks, which leaves CPU time free."""


class ScoringLoad(Load):
    """A load generator that can also request fraud scores directly."""

    async def scores(self, url: str, seconds: int, rate: int) -> dict[str, Any]:
        """Request `rate` scores per second, and then submit the payments to the nodes, which must
        not request them again.

        Latencies are in milliseconds, from the request to the signed response.
        """
        count = seconds * rate
        await self.choose(may_wait=True)
        self.sign(count)
        batches = [
            (bank, take(bank, BATCH))
            for _ in range(count // BATCH // len(self.banks))
            for bank in self.banks
        ]
        tune_collector()  # keep this process's GC pauses out of the timings
        took: list[float] = []
        async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:

            async def ask(raw: bytes) -> None:
                began_s, question = time.perf_counter(), Question(unix_ms(), [raw])
                async with session.post(
                    url + PATH, data=msgspec.msgpack.encode(question)
                ) as answer:
                    if answer.ok and msgspec.msgpack.decode(await answer.read()):
                        took.append(1_000 * (time.perf_counter() - began_s))

            due_s = time.monotonic()
            for bank, raws in batches:
                for raw in raws:
                    due_s += 1 / rate
                    await asyncio.sleep(max(0.0, due_s - time.monotonic()))
                    group.create_task(ask(raw))
                group.create_task(bank.client.submit(raws))
        count = len(batches) * BATCH
        times = {f"p{each}_ms": round(percentile(took, each), 1) for each in (50, 99)}
        return times | {"payments": count, "without_a_score": count - len(took)}


if __name__ == "__main__":
    uvloop.run(serve(ScoringLoad))
