"""The fraud service is not ready while it can receive no payment to assess."""

import pytest
from aiohttp.test_utils import TestClient, TestServer

from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.http import FraudHttpServer


@pytest.mark.parametrize(
    ("validators", "missing"),
    [
        ({"a": False, "b": False}, ["no validator is connected"]),
        ({"a": False, "b": None}, ["connecting to the validators"]),
        ({"a": False, "b": True}, []),
        ({}, []),  # `connect = false`
    ],
)
async def test_readyz_requires_one_connected_validator(validators, missing):
    status = FraudServiceStatus(is_caught_up=True, height=7, validators=validators)
    async with TestClient(TestServer(FraudHttpServer(status, None, "").app())) as client:
        response = await client.get("/readyz")
        assert response.status == (503 if missing else 200)
        assert await response.json() == {
            "ready": not missing,
            "missing": missing,
            "height": 7,
            "standby": False,
            "validators": {
                "connected": sum(map(bool, validators.values())),
                "total": len(validators),
            },
        }
