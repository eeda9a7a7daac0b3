"""Conversion of payment file lines to ledger keys and transactions."""

from datetime import datetime
from typing import TYPE_CHECKING

from msgspec import structs

from tallystick.wallet.cli.payment_file.journal import Key
from tallystick.wallet.core import hold_builder
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.tx_builder import transfer

if TYPE_CHECKING:
    from tallystick.network.wire.transactions import Payment, Transfer
    from tallystick.wallet.client import Wallet


def key_of(line: Line) -> Key:
    return line.account, line.id


def transfer_of(
    wallet: "Wallet", line: Line, now_ms: int = 0, valid_for_ms: int | None = 1
) -> "Transfer":
    """Build the transfer for a line. Without `now_ms`, the result is only suitable for comparing
    payment details.
    """
    return transfer(
        wallet.terms,
        account=line.account,
        creditor=line.creditor,
        amount=line.amount,
        asset=line.asset,
        id=line.id,
        now_ms=now_ms,
        valid_for_ms=valid_for_ms,
        settle_by_ms=line.settle_by_ms,
    )


def holdable_payment_of(
    wallet: "Wallet", line: Line, now_ms: int, valid_for_ms: int | None
) -> "Payment":
    """Build a holdable payment for a line. It expires no later than the line's `settle_by`."""
    payment = hold_builder.payment(
        wallet.terms,
        account=line.account,
        creditor=line.creditor,
        amount=line.amount,
        asset=line.asset,
        id=line.id,
        now_ms=now_ms,
        valid_for_ms=valid_for_ms,
    )
    if 0 < line.settle_by_ms < payment.valid_until_ms:
        return structs.replace(payment, valid_until_ms=line.settle_by_ms)
    return payment


def local_time(time: datetime) -> datetime:
    """Return `time` with this computer's UTC offset on that date."""
    return time.astimezone()
