"""Checks that a validator set change leaves a working quorum."""

import asyncio
import time
from collections.abc import Callable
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


class QuorumUnknown(WalletError):
    """The change might stop the network, so it was not sent."""

    code = "QUORUM_UNKNOWN"
    hint = (
        "Nothing was sent. Run the command again through a validator that is connected to the "
        "others. --force skips this check, but only a quorum of the new set can undo the change."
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
        QuorumUnknown: The network might stop, and `force` is not set.
        KeyNotHeld: A new validator could never vote, and `force` is not set.
    """
    try:
        forecast = await _wait_for_quorum(wallet, change, 0.0 if force else GRACE_PERIOD_S)
    except WalletError as error:
        message = f"cannot check whether the new validator set has a quorum ({error.message})"
        if not force:
            raise QuorumUnknown(message) from None
        warn(message)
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
    elif not forecast.has_quorum:
        message = f"cannot tell whether the network will continue. {forecast.describe()}"
        if not force:
            raise QuorumUnknown(message)
        warn(message)
    else:
        warn(f"not every validator is known to be ready. {forecast.describe()}")


async def _wait_for_quorum(
    wallet: Wallet, change: ValidatorChange, timeout_s: float
) -> QuorumForecast | None:
    """Return the first forecast in which a quorum is ready, or else the last one.

    Raises:
        WalletError: No node returned a survey in time.
    """
    engine, deadline_s = wallet.network.genesis.engine, time.monotonic() + timeout_s
    forecast = None
    while True:
        try:
            survey = await fetch_validator_survey(wallet.endpoints, engine)
        except WalletError:
            if forecast is None and time.monotonic() >= deadline_s:
                raise
        else:
            forecast = forecast_quorum(survey, change, engine)
            if forecast is None or forecast.has_quorum:
                return forecast
        if forecast is not None and time.monotonic() >= deadline_s:
            return forecast
        await asyncio.sleep(RETRY_INTERVAL_S)
