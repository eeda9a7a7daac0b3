"""Saves a proven statement, and has the books service generate its proofs if necessary."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from tallystick.common.atomic_files import write_output
from tallystick.network.proofs.statement_file import ProvenStatement, statement_to_bytes
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import NotAccepted, NotFound

PROOF_POLL_S = 2.0
"""Polling interval while waiting for the books service to generate proofs."""


async def save_proven_statement(
    wallet: Wallet, period: str, out: Path, on_wait: Callable[[], None]
) -> int:
    """Save a statement with its proofs and return the size in bytes.

    Call `on_wait` before waiting for the books service to generate the proofs.

    If the proofs do not exist and cannot be generated, ask the books service to store proofs from
    now on and raise `NotFound`.
    """
    try:
        content = statement_to_bytes(await wallet.proven_statement(period))
    except NotFound:
        try:
            await wallet.enable_statement_proofs(period=period)
        except NotAccepted as error:
            await wallet.enable_statement_proofs()
            hint = (
                "The books service will now store proofs twice a day. Try again after the "
                "period has ended."
            )
            if wallet.network.confidential and wallet.network.book_shards:
                hint += " Feed books can prove only periods that begin after the first proof."
            raise NotFound(f"There are no proofs yet: {error.detail}", hint=hint) from None
        on_wait()
        content = statement_to_bytes(await _wait_for_proven_statement(wallet, period))
    write_output(out, content, replace=True)
    return len(content)


async def _wait_for_proven_statement(wallet: Wallet, period: str) -> ProvenStatement:
    """Wait until the books service has generated the proofs for an account statement, and return
    the statement.

    This can take a while, because the service re-executes the period's blocks.
    """
    while True:
        await asyncio.sleep(PROOF_POLL_S)
        try:
            return await wallet.proven_statement(period)
        except NotFound:
            # This raises if the proofs cannot be generated.
            await wallet.enable_statement_proofs(period=period)
