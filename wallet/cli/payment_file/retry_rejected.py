"""Finds the lines of a payment file that were rejected, and pays them under new ids.

The new ids follow from the old ones (`wallet.core.retry_ids`) and every attempt is looked up on the ledger, so a line is paid once, however
often and on whatever computer the command is run.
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
from tallystick.wallet.cli.payment_file.results import End
from tallystick.wallet.core.outcomes import Interim, Settled
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.retry_ids import ATTEMPTS_MAX, attempt_of
from tallystick.wallet.core.tx_builder import same_intent

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet

NOT_SENT = "was not paid or rejected yet: the command without --pay-rejected pays it"


@dataclass(slots=True)
class Again:
    """What is to be done about the lines that were rejected."""

    lines: list[Line] = field(default_factory=list)
    """Those that were rejected, each with the new id under which it is paid; and those that were paid in the first place."""
    ends: dict[Key, End] = field(default_factory=dict)
    """What became of those that are paid already."""
    faults: dict[int, str] = field(default_factory=dict)
    """By line number: why a line is not paid again."""
    others: dict[int, str] = field(default_factory=dict)
    """By line number: lines that nobody has sent yet."""


async def rejected_lines(wallet: "Wallet", lines: Sequence[Line]) -> Again:
    """Find the lines that were rejected, however often, and the next id for each: the first one under which nothing was ordered yet."""
    again = Again()
    left = list(lines)
    for attempt in range(ATTEMPTS_MAX + 1):
        tried = [(line, attempt_of(line, attempt)) for line in left]
        found = await outcomes_of(wallet, (key_of(each) for _, each in tried))
        left = []
        for line, each in tried:
            first = found.get(key_of(each))
            if first is not None and not isinstance(first, Settled | Interim):
                left.append(line)  # rejected or expired, and the id is used up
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
        again.faults[line.number] = f"{line.id_text} was rejected {ATTEMPTS_MAX + 1} times: give it a new id"  # fmt: skip
    again.lines.sort(key=lambda line: line.number)
    return again
