"""The reserve service waits for the required protocol level, and says why."""

import asyncio
from unittest.mock import Mock

from localnet.waiting import wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.services.reserve.health import ReserveHttpServer
from tallystick.services.reserve.service import run_passes
from tallystick.services.runtime import level_wait
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tests.e2e.payments.reserve_harness import BANK, Reserve, extend_pass_timeouts, fix_rtgs_time
from tests.networks import run_network, sending_at_any_level

__all__ = ["extend_pass_timeouts", "fix_rtgs_time"]


def test_credit_is_issued_only_after_the_protocol_upgrade(tmp_path, monkeypatch):
    async def check(network):
        with sending_at_any_level():
            reserve = await Reserve.create(network, tmp_path)
        worker, status = reserve.first.worker, reserve.first.status
        server, problem = ReserveHttpServer(status, ""), describe_required_upgrade(level)

        async def is_issued():
            return await reserve.fetch_bank_minor() == opening_minor + 5_00

        opening_minor = await reserve.fetch_bank_minor()
        reserve.rtgs.fund(BANK, "5.00")
        service = asyncio.create_task(run_passes(worker, status, asyncio.Event()))
        await wait_until_async(lambda: server.check_readiness()[0] == [problem])
        assert log.warning.call_args.kwargs == {"reason": problem}
        assert await reserve.fetch_bank_minor() == opening_minor

        await asyncio.to_thread(network.raise_level, REQUIRED_LEVEL)
        await wait_until_async(is_issued)
        await wait_until_async(lambda: server.check_readiness()[0] == [])
        await cancel_and_wait(service)
        await reserve.close()

    level, log = REQUIRED_LEVEL - 1, Mock()
    monkeypatch.setattr(level_wait, "log", log)
    with run_network(tmp_path / "network", level=level, members=1) as network:
        network.start_books()
        asyncio.run(check(network))
