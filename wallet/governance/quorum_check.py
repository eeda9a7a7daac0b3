"""Checks that a validator set change leaves a working quorum."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from tallystick.network.wire.transactions import ActivateSpare
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.quorum_forecast import QuorumForecast, forecast_quorum
from tallystick.wallet.core.validator_changes import ValidatorChange
from tallystick.wallet.errors import WalletError
from tallystick.wallet.reads.validator_survey import fetch_validator_survey

GRACE_PERIOD_S: Final = 10.0
"""How long the check is repeated before it refuses. A node that has just been started or added as a
peer needs a few seconds to connect.
"""
RETRY_INTERVAL_S: Final = 0.5


class NoQuorumAfterChange(WalletError):
    """The change would stop the network, so it was not sent."""

    code = "NO_QUORUM_AFTER_CHANGE"
    hint = (
        "Nothing was sent. Start the missing nodes, add them as peers of every validator, let them "
        "catch up, and run the command again. --force skips this check, but only a quorum of the "
        "new set can undo the change."
    )


class KeyNotHeld(WalletError):
    """The change lists a key that the validator's node does not have, so it was not sent."""

    code = "KEY_NOT_HELD"
    hint = (
        "Nothing was sent. Ask the node's operator for its current keys. --force skips this check."
    )


async def check_validator_change(
    wallet: Wallet, change: ValidatorChange, force: bool, warn: Callable[[str], None]
) -> None:
    """Call `warn` unless every validator of the new set is known to be ready.

    Raises:
        NoQuorumAfterChange: The network would stop, and `force` is not set.
        KeyNotHeld: A new validator could never vote, and `force` is not set.
    """
    try:
        forecast = await _wait_for_quorum(wallet, change, 0.0 if force else GRACE_PERIOD_S)
    except WalletError as error:
        warn(f"cannot check whether the new validator set has a quorum ({error.message})")
        return
    if forecast is None or not forecast.obstacles:
        return
    if forecast.would_stop and not force:
        raise NoQuorumAfterChange(f"this change would stop the network. {forecast.describe()}")
    new_ids = (
        [change.spare]
        if isinstance(change, ActivateSpare)
        else [entry.id for entry in change.joining]
    )
    for node_id in new_ids:
        if (obstacle := forecast.obstacles.get(node_id)) and obstacle.lacks_key and not force:
            raise KeyNotHeld(f"validator {node_id} {obstacle.reason}")
    if forecast.would_stop:
        warn(f"this change will stop the network. {forecast.describe()}")
    elif forecast.ready_count < forecast.quorum:
        warn(f"cannot tell whether the network will continue. {forecast.describe()}")
    else:
        warn(f"not every validator is known to be ready. {forecast.describe()}")


async def _wait_for_quorum(
    wallet: Wallet, change: ValidatorChange, timeout_s: float
) -> QuorumForecast | None:
    """Return the first forecast in which the network may continue, or else the last one."""
    engine = wallet.network.genesis.engine

    async def fetch_forecast() -> QuorumForecast | None:
        survey = await fetch_validator_survey(wallet.endpoints, engine)
        return forecast_quorum(survey, change, engine)

    forecast = await fetch_forecast()
    deadline_s = time.monotonic() + timeout_s
    while forecast is not None and forecast.would_stop and time.monotonic() < deadline_s:
        await asyncio.sleep(RETRY_INTERVAL_S)
        with suppress(WalletError):  # a failed retry must not turn a refusal into a warning
            forecast = await fetch_forecast()
    return forecast
