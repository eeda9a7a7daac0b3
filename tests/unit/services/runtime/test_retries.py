"""The retry loop shared by the services that follow the books database."""

import asyncio

import pytest

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.network_check import WrongNetwork
from tallystick.services.runtime.retries import retry_until_success


async def test_temporary_errors_are_reported_and_retried() -> None:
    errors = [OperationalError("locked"), Refused(RejectReason.NOT_READY, "no blocks yet")]
    reasons: list[str] = []

    async def attempt() -> int:
        if errors:
            raise errors.pop(0)
        return 7

    assert await retry_until_success(attempt, reasons.append, 0) == 7
    assert reasons == ["locked", "no blocks yet"]


async def test_shutdown_interrupts_retry_delay() -> None:
    stop = asyncio.Event()

    async def attempt() -> int:
        raise OperationalError("locked")

    assert await retry_until_success(attempt, lambda _: stop.set(), 3_600, stop) is None


@pytest.mark.parametrize("error", [WrongNetwork("another network"), KeyError("a bug")])
async def test_permanent_errors_are_not_retried(error: Exception) -> None:
    async def attempt() -> None:
        raise error

    with pytest.raises(type(error)):
        await retry_until_success(attempt, pytest.fail, 0)
