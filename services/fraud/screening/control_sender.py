"""Sends the attester's pauses and freezes to the validators, with the bank's token."""

import asyncio
from collections.abc import Sequence
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.screening.enforcement import Control
from tallystick.services.fraud.validator_access import locate_network_and_token
from tallystick.services.runtime.node_token import read_token
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approvals import Signer, sign_transaction
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.errors import Denied, OutcomeUnknown, WalletError, is_used_id_error
from tallystick.wallet.keys.external import run_signing

TIMEOUT_S: Final = 15.0
"""How long to wait for an outcome before the transaction is built and sent again."""


def open_attester_wallet(config: FraudConfig) -> Wallet:
    """Return a wallet without a key. The network file and the token are read on each call."""
    network_path, token_path = locate_network_and_token(config)
    return Wallet(network_path, None, config.account, read_token(token_path))


async def send_controls(
    config: FraudConfig, signer: Signer, drafts: Sequence[Control]
) -> list[RejectReason | None]:
    """Implement `enforcement.Submit`."""
    if not drafts:
        return []
    try:
        async with open_attester_wallet(config) as wallet:
            results = await asyncio.gather(
                *(_send_control(wallet, signer, draft) for draft in drafts), return_exceptions=True
            )
        reasons = []
        for result in results:
            if isinstance(result, BaseException):
                raise result
            reasons.append(result)
    except Denied:
        raise OperationalError(
            "pending payments cannot be paused and customers cannot be frozen: set `token` in "
            "fraud.toml to a valid token of your bank with the scopes submit and read:own"
        ) from None
    except WalletError as error:
        raise OperationalError(error.message) from None
    return reasons


async def _send_control(wallet: Wallet, signer: Signer, draft: Control) -> RejectReason | None:
    signed = await run_signing(
        signer, sign_transaction, draft, wallet.digester.digest(draft), signer
    )
    try:
        outcome = await wallet.send(signed, timeout_s=TIMEOUT_S)
    except OutcomeUnknown as error:
        if not is_used_id_error(error):
            raise
        return RejectReason.ID_TAKEN  # an attestation's id is its payment's digest
    if isinstance(outcome, Rejected):
        return outcome.reason
    if not isinstance(outcome, Settled):
        raise OperationalError("a pause or freeze expired before it was ordered")
    return None
