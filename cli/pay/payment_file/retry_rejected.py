"""Finds the rejected lines of a payment file and assigns new ids for retrying them.

Retry ids are derived from the original id (`wallet.core.retry_ids`), and every attempt is looked up
on the ledger. A line is therefore paid at most once, no matter how often or on which computer the
command runs.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from tallystick.cli.pay.payment_file.journal import Key
from tallystick.cli.pay.payment_file.lines import build_transfer, line_key
from tallystick.cli.pay.payment_file.network_lookup import (
    decode_transaction,
    describe_id_conflict,
    fetch_outcomes,
    find_paid_retries,
    format_outcome_date,
    is_older,
    to_line_result,
)
from tallystick.cli.pay.payment_file.results import PaymentResult
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Interim, ReceiptOutcome, Settled
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.retry_ids import ATTEMPTS_MAX, line_for_attempt
from tallystick.wallet.core.tx_builder import has_same_intent

NOT_SENT = "has not been paid or rejected yet; run the command without --pay-rejected to pay it"


@dataclass(slots=True)
class RetryPlan:
    """The plan for retrying the rejected lines of a payment file."""

    lines: list[Line] = field(default_factory=list)
    """Rejected lines, each with its retry id, and lines that were paid on the first attempt."""
    outcomes: dict[Key, PaymentResult] = field(default_factory=dict)
    """Outcomes of the lines that are already paid."""
    errors: dict[int, str] = field(default_factory=dict)
    """Error messages by line number, for lines that cannot be retried."""
    skipped_lines: dict[int, str] = field(default_factory=dict)
    """Messages by line number, for lines that have never been sent."""


async def plan_retries(wallet: Wallet, lines: Sequence[Line]) -> RetryPlan:
    """Find the rejected lines and give each the first retry id that has not been used on the
    ledger.
    """
    plan = RetryPlan()
    unresolved_lines = list(lines)
    first_outcomes: Mapping[Key, ReceiptOutcome] = {}
    for attempt in range(ATTEMPTS_MAX + 1):
        attempts = [(line, line_for_attempt(line, attempt)) for line in unresolved_lines]
        outcomes = await fetch_outcomes(wallet, (line_key(candidate) for _, candidate in attempts))
        unresolved_lines = []
        for line, candidate in attempts:
            outcome = outcomes.get(line_key(candidate))
            if outcome is not None and not isinstance(outcome, Settled | Interim):
                unresolved_lines.append(line)  # rejected or expired, which consumes the id
            elif outcome is None and attempt == 0:
                plan.skipped_lines[line.number] = f"{line.id_text} {NOT_SENT}"
            elif outcome is None:
                plan.lines.append(candidate)
            elif attempt and is_older(outcome, first_outcomes[line_key(line)]):
                plan.errors[line.number] = (
                    f"{candidate.id_text} was sent on {format_outcome_date(outcome)}, before this "
                    "line was rejected: if they are different payments, give the line a new id"
                )
            elif has_same_intent(decode_transaction(outcome), build_transfer(wallet, candidate)):
                plan.lines.append(candidate)
                plan.outcomes[line_key(candidate)] = to_line_result(outcome)
            else:
                plan.errors[line.number] = describe_id_conflict(wallet, candidate, outcome)
        if attempt == 0:
            first_outcomes = outcomes
            unresolved_lines = await _adopt_web_retries(wallet, unresolved_lines, outcomes)
        if not unresolved_lines:
            break
    for line in unresolved_lines:
        plan.errors[line.number] = (
            f"{line.id_text} was rejected {ATTEMPTS_MAX + 1} times; give it a new id"
        )
    plan.lines.sort(key=lambda line: line.number)
    return plan


async def _adopt_web_retries(
    wallet: Wallet, lines: Sequence[Line], outcomes: Mapping[Key, ReceiptOutcome]
) -> list[Line]:
    """Write a line's id in hex if a retry that was derived from that form is settled or pending.

    The web interface derives such ids while the books service lacks the line's reference.
    """
    hex_lines = {line_key(line): replace(line, id_text=line.id.hex()) for line in lines}
    retries = await find_paid_retries(wallet, hex_lines.values(), outcomes)
    return [hex_lines[key] if (key := line_key(line)) in retries else line for line in lines]
