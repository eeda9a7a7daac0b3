"""Explains why a line cannot be paid under an id that another payment has, and what a new id would do.

An id pays once, so a line that was corrected after it was sent cannot go under its own id, and under a new one it is paid beside
the first. Whoever corrects it must know both before he chooses.
"""

from shlex import quote

from tallystick.network.wire.transactions import Payment, Transaction, Transfer
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.tx_builder import Terms


def taken_by(line: Line, first: Transaction, height: int | None, terms: Terms, now_ms: int) -> str:
    """Why the line cannot be paid under its id. `first`: what was signed under it; `height`: the block in which that settled, None if
    nothing here says so."""
    name = line.id_text
    if not isinstance(first, Transfer | Payment):
        return f"{name} was signed before for something else than a payment: give this one a new id"
    was = f"{terms.text(first.amount_minor, first.asset)} {first.asset} to {first.creditor.hex()}"
    now = f"{terms.text(line.amount_minor, line.asset)} {line.asset}"
    if first.creditor != line.creditor:
        now += f" to {line.creditor.hex()}"
    beside = f"under a new id {now} is paid as well"
    if height is not None:
        where = f" in block {height}" if height else ""
        return f"{name} already paid {was}{where}; {beside}"
    may = "it may be paid, or may still settle" if now_ms <= first.valid_until_ms else "it may be paid"  # fmt: skip
    ask = f"tallystick receipt show {line.account.hex()} {quote(name)}"
    return f"{name} was signed before for {was}, and its outcome is not known here: {may} (ask: {ask}); {beside}"


def used_up(id_text: str, reason: str) -> str:
    """What to do about a line that was corrected after it was rejected."""
    return f"{id_text} was rejected before ({reason}), and its id is used up: nothing was paid; say --pay-rejected to pay the line under a new id"
