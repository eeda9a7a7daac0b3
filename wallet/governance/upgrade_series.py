"""Sends the upgrades to consecutive protocol levels, each after the previous one has settled."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import dataclass

from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approvals import Approval, build_signed_transaction
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.upgrade_readiness import (
    ReadyAnswer,
)
from tallystick.wallet.errors import BadFile
from tallystick.wallet.governance.approval_files import get_target_level
from tallystick.wallet.governance.protocol_upgrade import (
    derive_upgrade_id,
    fetch_level_range,
)
from tallystick.wallet.governance.upgrade_submission import submit_upgrade
from tallystick.wallet.reads.protocol_level import wait_for_lagging_nodes


@dataclass(frozen=True, slots=True)
class UpgradeSeries:
    """The upgrades from the network's current level to a target, which it may have reached."""

    current_level: int
    target_level: int
    send_level: Callable[[int], Awaitable[Outcome]]

    async def send(self) -> AsyncGenerator[tuple[int, Outcome], None]:
        """Yield each level and its outcome, ending with the first upgrade that does not settle."""
        for level in range(self.current_level + 1, self.target_level + 1):
            outcome = await self.send_level(level)
            yield level, outcome
            if not outcome:
                return


async def plan_latest_upgrades(
    wallet: Wallet,
    signatures: Sequence[ReadyAnswer],
    id_: str,
    timeout_s: float | None,
    warn: Callable[[str], None],
) -> UpgradeSeries:
    """Return the upgrades to the latest level. The wallet signs each one when it is sent."""
    current_level, latest_level = await fetch_level_range(wallet)

    async def send_level(level: int) -> Outcome:
        upgrade_id = derive_upgrade_id(id_, level)
        return await submit_upgrade(wallet, level, signatures, upgrade_id, timeout_s, warn)

    return UpgradeSeries(current_level, latest_level, send_level)


async def plan_approved_upgrades(
    wallet: Wallet, upgrades: Sequence[Approval], timeout_s: float | None
) -> UpgradeSeries:
    """Return the upgrades of an approval file that the network has not performed yet.

    Raises `BadFile` if the file starts after the network's next level.
    """
    transactions = {
        get_target_level(upgrade): build_signed_transaction(upgrade) for upgrade in upgrades
    }
    current_level, _ = await fetch_level_range(wallet)
    target_level = max(transactions)
    if current_level + 1 < min(transactions):
        raise BadFile(
            f"the file starts at level {min(transactions)}, but the network is at level "
            f"{current_level}"
        )

    async def send_level(level: int) -> Outcome:
        await wait_for_lagging_nodes(wallet.endpoints, level - 1)
        return await wallet.send(transactions[level], timeout_s=timeout_s)

    return UpgradeSeries(current_level, target_level, send_level)
