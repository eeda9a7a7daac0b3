"""Tests the relay's health checks and Prometheus metrics."""

import aiohttp

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.cursor import Place
from tallystick.services.books.view_models import AsOf
from tallystick.services.relay.health import RelayHttpServer
from tallystick.services.relay.publisher import RelayStatus
from tallystick.testing import free_base_port


async def test_a_relay_that_waits_is_not_ready_says_why_and_shows_its_lag_grow() -> None:
    progress = RelayStatus(
        waits="Kafka cannot be reached", published=Place(7, 3), published_ms=7_000
    )
    heights = iter((9, 12, 12))

    async def newest() -> AsOf:
        height = next(heights, None)
        if height is None:
            raise OperationalError("the database cannot be reached")
        return AsOf(height, 1_000 * height)

    door = RelayHttpServer(progress, f"127.0.0.1:{free_base_port(1)}", newest)
    await door.start()
    try:
        async with aiohttp.ClientSession(door.address) as client:
            answer = await client.get("/readyz")
            assert answer.status == 503
            said = await answer.json()
            assert said["missing"] == ["Kafka cannot be reached"]
            assert (said["published"], said["lag_blocks"], said["lag_ms"]) == ("7-3", 2, 2_000)
            lines = (await (await client.get("/metrics")).text()).splitlines()
            assert "tallystick_relay_publishes 0.0" in lines
            assert "tallystick_relay_lag_blocks 5.0" in lines
            progress.waits = ""
            assert (await client.get("/readyz")).status == 200
            assert (await client.get("/readyz")).status == 200  # only the books database is down
    finally:
        await door.stop()
