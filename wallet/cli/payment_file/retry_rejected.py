"""Finds the rejected lines of a payment file and assigns new ids for retrying them.

Retry ids are derived from the original id (`wallet.core.retry_ids`), and every attempt is looked up
on the ledger. A line is therefore paid at most once, no matter how often or on which computer the
command runs.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tallystick.wallet.cli.payment_file.journal import Key
from tallystick.wallet.cli.payment_file.lines import key_of, transfer_of
from tallystick.wallet.cli.payment_file.network_lookup import (
    conflict,
    end_of,
    outcomes_of,
    payment_of,
)
from tallystick.wallet.cli.payment_file.results import PaymentResult
from tallystick.wallet.core.outcomes import Interim, Settled
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.retry_ids import ATTEMPTS_MAX, attempt_of
from tallystick.wallet.core.tx_builder import same_intent

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet

NOT_SENT = "has not been paid or rejected yet; run the command without --pay-rejected to pay it"


@dataclass(slots=True)
class RetryPlan:
    """The plan for retrying the rejected lines of a payment file."""

    lines: list[Line] = field(default_factory=list)
    """Rejected lines, each with its retry id, and lines that were paid on the first attempt."""
    ends: dict[Key, PaymentResult] = field(default_factory=dict)
    """Outcomes of the lines that are already paid."""
    faults: dict[int, str] = field(default_factory=dict)
    """Error messages by line number, for lines that cannot be retried."""
    others: dict[int, str] = field(default_factory=dict)
    """Messages by line number, for lines that have never been sent."""


async def rejected_lines(wallet: "Wallet", lines: Sequence[Line]) -> RetryPlan:
    """Find the rejected lines and give each the first retry id that has not been used on the
    ledger.
    """
    again = RetryPlan()
    left = list(lines)
    for attempt in range(ATTEMPTS_MAX + 1):
        tried = [(line, attempt_of(line, attempt)) for line in left]
        found = await outcomes_of(wallet, (key_of(each) for _, each in tried))
        left = []
        for line, each in tried:
            first = found.get(key_of(each))
            if first is not None and not isinstance(first, Settled | Interim):
                left.append(line)  # rejected or expired, which consumes the id
            elif first is None and not attempt:
                again.others[line.number] = f"{line.id_text} {NOT_SENT}"
            elif first is None:
                again.lines.append(each)
            elif same_intent(payment_of(first), transfer_of(wallet, each)):
                again.lines.append(each)
                again.ends[key_of(each)] = end_of(first)
            else:
                again.faults[line.number] = conflict(wallet, each, first)
        if not left:
            break
    for line in left:
        again.faults[line.number] = (
            f"{line.id_text} was rejected {ATTEMPTS_MAX + 1} times; give it a new id"
        )
    again.lines.sort(key=lambda line: line.number)
    return again
