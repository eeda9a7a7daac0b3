"""Tests the relay's health checks and Prometheus metrics."""

import aiohttp

from tallystick.common.errors import OperationalError
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.view_models import AsOf
from tallystick.services.relay.health import RelayHttpServer
from tallystick.services.relay.publisher import RelayStatus
from tallystick.testing import free_base_port


async def test_waiting_relay_reports_not_ready_status_and_its_lag() -> None:
    progress = RelayStatus(
        blocked_reason="Kafka cannot be reached", published=LedgerPosition(7, 3), published_ms=7_000
    )
    heights = iter((9, 12, 12))

    async def fetch_latest() -> AsOf:
        height = next(heights, None)
        if height is None:
            raise OperationalError("the database cannot be reached")
        return AsOf(height, 1_000 * height)

    server = RelayHttpServer(progress, f"127.0.0.1:{free_base_port(1)}", fetch_latest)
    await server.start()
    try:
        async with aiohttp.ClientSession(server.address) as client:
            response = await client.get("/readyz")
            assert response.status == 503
            body = await response.json()
            assert body["missing"] == ["Kafka cannot be reached"]
            assert (body["published"], body["lag_blocks"], body["lag_ms"]) == ("7-3", 2, 2_000)
            lines = (await (await client.get("/metrics")).text()).splitlines()
            assert "tallystick_relay_publishes 0.0" in lines
            assert "tallystick_relay_lag_blocks 5.0" in lines
            progress.blocked_reason = ""
            assert (await client.get("/readyz")).status == 200
            body = await (await client.get("/readyz")).json()
            assert (body["ready"], body["missing"]) == (False, ["the database is unavailable"])
    finally:
        await server.stop()
