"""Error messages for payment file lines whose id was already used by a different payment.

A line that is corrected after it was sent cannot reuse its id, and under a new id it is paid in
addition to the original. The messages state both facts, so that the user can decide.
"""

from shlex import quote

from tallystick.network.wire.transactions import Payment, Transaction, Transfer
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.tx_builder import Terms


def id_conflict_message(
    line: Line, first: Transaction, height: int | None, terms: Terms, now_ms: int
) -> str:
    """Return the error message for a payment file line whose id was already used by a different
    transaction.

    `first` is that earlier transaction.

    `height` is the block in which `first` settled, or None if that is not known locally.
    """
    name = line.id_text
    if not isinstance(first, Transfer | Payment):
        return (
            f"{name} was already used for a transaction that is not a payment; give this line a "
            "new id"
        )
    was = f"{terms.text(first.amount_minor, first.asset)} {first.asset} to {first.creditor.hex()}"
    now = f"{terms.text(line.amount_minor, line.asset)} {line.asset}"
    if first.creditor != line.creditor:
        now += f" to {line.creditor.hex()}"
    beside = f"a new id would pay {now} in addition"
    if height is not None:
        where = f" in block {height}" if height else ""
        return f"{name} already paid {was}{where}; {beside}"
    may = (
        "it may have been paid, or may still settle"
        if now_ms <= first.valid_until_ms
        else "it may have been paid"
    )
    ask = f"tallystick receipt show {line.account.hex()} {quote(name)}"
    return (
        f"{name} was already signed for {was}, and the outcome is not known locally: {may} (check "
        f"with: {ask}); {beside}"
    )


def rejected_id_message(id_text: str, reason: str) -> str:
    """Return the error message for a payment file line that the user corrected after a rejection.
    It explains that the old id cannot be reused.
    """
    return (
        f"{id_text} was rejected before ({reason}), so its id cannot be reused. Nothing was paid; "
        "pass --pay-rejected to pay the line under a new id"
    )
