"""The load generator process for the fraud benchmark. It extends `benches.load` with direct scoring
requests like those that a node sends.
"""

import asyncio
import time
from typing import Any

import aiohttp
import msgspec
import uvloop

from benches.load import LoadGenerator, serve_commands, take_presigned
from benches.measurement import percentile
from tallystick.common.clock import unix_ms
from tallystick.network.wire.score_request import PATH, Question
from tallystick.server.process.supervisor import tune_garbage_collector

BATCH = 100
"""Payments per request. Large batches produce few blocks, which leaves CPU time free."""


class ScoringLoad(LoadGenerator):
    """A load generator that can also request fraud scores directly."""

    async def scores(self, url: str, seconds: int, rate: int) -> dict[str, Any]:
        """Request `rate` scores per second, and then submit the payments to the nodes, which must
        not request them again.

        Latencies are in milliseconds, from the request to the signed response.
        """
        count = seconds * rate
        await self.choose(may_wait=True)
        await self.sign(count)
        batches = [
            (bank, take_presigned(bank, BATCH))
            for _ in range(count // BATCH // len(self.banks))
            for bank in self.banks
        ]
        tune_garbage_collector()  # keep this process's GC pauses out of the timings
        latencies_ms: list[float] = []
        async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:

            async def request_score(raw: bytes) -> None:
                start_s = time.perf_counter()
                request = Question(unix_ms(), [raw])
                async with session.post(
                    url + PATH, data=msgspec.msgpack.encode(request)
                ) as response:
                    if response.ok and msgspec.msgpack.decode(await response.read()):
                        latencies_ms.append(1_000 * (time.perf_counter() - start_s))

            due_s = time.monotonic()
            for bank, raw_bodies in batches:
                for raw in raw_bodies:
                    due_s += 1 / rate
                    await asyncio.sleep(max(0.0, due_s - time.monotonic()))
                    group.create_task(request_score(raw))
                group.create_task(bank.client.submit(raw_bodies))
        count = len(batches) * BATCH
        percentiles = {
            f"p{percent}_ms": round(percentile(latencies_ms, percent), 1) for percent in (50, 99)
        }
        return percentiles | {"payments": count, "without_a_score": count - len(latencies_ms)}


if __name__ == "__main__":
    uvloop.run(serve_commands(ScoringLoad))
