"""Asks the network whether the payments in a payment file were already sent, in cases where this
computer has no record of them.

A colleague may have started paying the file on another computer, and a spreadsheet may have
reformatted its ids since. This module determines which lines are already paid and which need manual
review. `duplicate_detection` checks the journals, and `wallet.submission.used_ids` determines
whether an id was ever used.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from itertools import islice
from typing import TYPE_CHECKING, Final

from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.cli.payment_file.id_conflicts import id_conflict_message, rejected_id_message
from tallystick.wallet.cli.payment_file.journal import Key
from tallystick.wallet.cli.payment_file.lines import key_of, transfer_of
from tallystick.wallet.cli.payment_file.results import PaymentResult
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Interim, ReceiptOutcome, Settled, before
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.reformatted_ids import former_spellings
from tallystick.wallet.core.retry_ids import ATTEMPTS_MAX, attempt_of, sent_as
from tallystick.wallet.core.tx_builder import parse_id, same_intent
from tallystick.wallet.submission.used_ids import NoOutcome
from tallystick.wallet.submission.used_ids_bulk import perhaps_used, settled_among

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet

CONCURRENT_LOOKUPS_MAX: Final = 16
"""Maximum number of concurrent lookups."""

BULK_LOOKUP_MIN: Final = 8
"""Minimum number of ids for a bulk lookup. Fewer ids are looked up individually."""

RESPELLED_MAX: Final = 100
"""Number of lines sampled when searching for reformatted ids. A sample is enough because a
spreadsheet reformats all ids in the same way.
"""


@dataclass(slots=True)
class NetworkLookup:
    """Results of looking up a payment file's lines on the network."""

    ends: dict[Key, PaymentResult] = field(default_factory=dict)
    """Outcomes of earlier payments with the same id and details."""
    faults: dict[int, str] = field(default_factory=dict)
    """Error messages by line number, for lines that cannot be paid now."""


async def look_up(wallet: "Wallet", lines: Sequence[Line], here: Collection[Key]) -> NetworkLookup:
    """Ask the network whether these payment file lines were already sent, under their own ids or
    under ids that a spreadsheet has since reformatted.

    `lines` are the lines that are in no local journal. `here` holds the (account, id) pairs of all
    lines in the file.
    """
    known = NetworkLookup()
    found = await outcomes_of(wallet, map(key_of, lines))
    fresh = [line for line in lines if key_of(line) not in found]
    again = await _paid_again(wallet, lines, found)
    for line in lines:
        if (first := found.get(key_of(line))) is not None:
            _classify_line(
                wallet,
                line,
                _applicable_outcome(wallet, line, first, again.get(key_of(line))),
                known,
            )
    await _look_for_former_ids(wallet, fresh, here, known)
    return known


async def outcomes_of(wallet: "Wallet", keys: Iterable[Key]) -> dict[Key, ReceiptOutcome]:
    """Return the verified outcome of each (account, id) pair that has ever been used.

    Unused pairs are omitted. Raises `Unreachable` if no node can answer.
    """
    found: dict[Key, ReceiptOutcome] = {}
    left = iter(await _look_up_together(wallet, list(keys), found))

    async def ask() -> None:
        for account, id_ in left:
            outcome = await wallet.used_ids.outcome_ever(AccountId(account), PaymentId(id_))
            if not isinstance(outcome, NoOutcome):
                found[account, id_] = outcome

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(CONCURRENT_LOOKUPS_MAX):
                group.create_task(ask())
    except BaseExceptionGroup as several:
        raise several.exceptions[0] from None
    return found


async def _look_up_together(
    wallet: "Wallet", keys: Sequence[Key], found: dict[Key, ReceiptOutcome]
) -> Sequence[Key]:
    """Look up many payments with bulk requests, and return the (account, id) pairs that still need
    an individual lookup.

    The outcomes of settled payments are added to `found`.
    """
    if len(keys) < BULK_LOOKUP_MIN:
        return keys
    by_account: dict[bytes, list[bytes]] = defaultdict(list)
    for account, id_ in keys:
        by_account[account].append(id_)
    left: list[Key] = []
    for account, ids in by_account.items():
        used = await perhaps_used(wallet.endpoints, wallet.checker, account, ids)
        settled = await settled_among(
            wallet.endpoints, wallet.checker, wallet.digester, account, [*used]
        )
        found |= {(account, id_): outcome for id_, outcome in settled.items()}
        left += [(account, id_) for id_ in used if id_ not in settled]
    return left


async def _paid_again(
    wallet: "Wallet", lines: Iterable[Line], found: Mapping[Key, ReceiptOutcome]
) -> dict[Key, ReceiptOutcome]:
    """For each payment whose first attempt failed, find a retry under a new id that has settled or
    is held for review, and return its outcome.

    `found` holds the outcomes of the first attempts.
    """
    paid: dict[Key, ReceiptOutcome] = {}
    left = [line for line in lines if _has_failed(found.get(key_of(line)))]
    for attempt in range(1, ATTEMPTS_MAX + 1):
        if not left:
            break
        keys = [key_of(attempt_of(line, attempt)) for line in left]
        later = await outcomes_of(wallet, keys)
        tried = [(line, later[key]) for line, key in zip(left, keys, strict=True) if key in later]
        paid |= {key_of(line): outcome for line, outcome in tried if not _has_failed(outcome)}
        left = [line for line, outcome in tried if _has_failed(outcome)]
    return paid


def _has_failed(outcome: ReceiptOutcome | None) -> bool:
    return outcome is not None and not isinstance(outcome, Settled | Interim)


def _matches_line(wallet: "Wallet", line: Line, outcome: ReceiptOutcome) -> bool:
    """Return whether `outcome` belongs to a payment with the same details as `line`, ignoring the
    id.
    """
    signed = payment_of(outcome)
    return same_intent(signed, transfer_of(wallet, replace(line, id=PaymentId(signed.id))))


def _applicable_outcome(
    wallet: "Wallet", line: Line, first: ReceiptOutcome, later: ReceiptOutcome | None
) -> ReceiptOutcome:
    """Choose which outcome to report for a payment file line that may have been sent twice.

    The retry's outcome is used, unless there is no retry or the line's details match only the first
    attempt.
    """
    if later is None or (
        _matches_line(wallet, line, first) and not _matches_line(wallet, line, later)
    ):
        return first
    return later


def _classify_line(
    wallet: "Wallet", line: Line, first: ReceiptOutcome, known: NetworkLookup
) -> None:
    signed, height = payment_of(first), first.height
    sent = sent_as(line, PaymentId(signed.id))
    is_recent = wallet.now_ms() <= signed.valid_until_ms + wallet.terms.max_validity_ms
    if not _matches_line(wallet, line, first):
        if is_recent:  # after that, a recurring file may reuse the id
            known.faults[line.number] = conflict(wallet, sent, first)
    elif isinstance(first, Settled) and not is_recent:
        known.faults[line.number] = (
            f"{sent.id_text} was already paid from another computer on {day_of(first)}, in "
            f"block {height}: remove the line, or pass --new-payments to pay it again"
        )
    else:
        known.ends[key_of(line)] = end_of(first)


async def _look_for_former_ids(
    wallet: "Wallet", lines: Sequence[Line], here: Collection[Key], known: NetworkLookup
) -> None:
    """Flag lines that were already sent under an id that a spreadsheet has since reformatted, such
    as 0001 to 1.

    Rejected payments are flagged too, because they may still be retried under the original id.
    """
    formers = _respelled(_spread(lines, RESPELLED_MAX), here)
    found = await outcomes_of(wallet, {key_of(former) for _, former in formers})
    # the sample matched, so check every line for the same reformatting
    if len(lines) > RESPELLED_MAX and found:
        widths = {len(former.id_text) for _, former in formers if key_of(former) in found}
        formers = _respelled(lines, here, widths)
        found = await outcomes_of(wallet, {key_of(former) for _, former in formers})
    again = await _paid_again(wallet, (former for _, former in formers), found)
    for line, former in formers:
        if (first := found.get(key_of(former))) is None:
            continue
        outcome = _applicable_outcome(wallet, line, first, again.get(key_of(former)))
        if _matches_line(wallet, line, outcome):
            ended = "rejected" if _has_failed(outcome) else "made"
            known.faults[line.number] = (
                f"the id is {line.id_text!r}, and was {former.id_text!r} when this payment was "
                f"{ended} on {day_of(outcome)}, in block {outcome.height}: restore the "
                "original id, or pass --new-payments if this is a new payment"
            )


def _respelled(
    lines: Iterable[Line], here: Collection[Key], widths: Collection[int] = ()
) -> list[tuple[Line, Line]]:
    """List the ids that each line may have had before a spreadsheet reformatted it, as pairs of the
    line and a copy with the former id.

    Ids that another line of the file uses are left out.

    If `widths` is not empty, only spellings of those lengths are used.
    """
    pairs = []
    for line in lines:
        for name in former_spellings(line.id_text):
            if not widths or len(name) in widths:
                with suppress(Refused):  # the uppercase form may be too long for an id
                    pairs.append((line, replace(line, id=parse_id(name), id_text=name)))
    return [(line, former) for line, former in pairs if key_of(former) not in here]


def _spread(lines: Sequence[Line], count: int) -> Iterable[Line]:
    """Sample up to `count` lines: half from the start of the file, and the rest evenly spaced."""
    if len(lines) <= count:
        return lines
    first = list(islice(lines, count // 2))
    return first + list(lines[len(first) :: len(lines) // (count - len(first)) + 1])


def payment_of(outcome: ReceiptOutcome) -> Transaction:
    """Decode the signed transaction from an outcome's receipt."""
    return decode(_receipt(outcome).transaction)


def _receipt(outcome: ReceiptOutcome) -> Receipt:
    return present(outcome.receipt, "a looked-up outcome has no receipt")


def end_of(first: ReceiptOutcome) -> PaymentResult:
    """Convert the outcome of a previously sent payment to the result that is reported for its line
    in the payment file. A payment that is still held for review becomes a `Held` error.
    """
    if isinstance(first, Interim):
        return Held(first, "Sent before under this id")
    return before(first)


def conflict(wallet: "Wallet", line: Line, first: ReceiptOutcome) -> str:
    """Return the error message for a line whose id was already used by a different payment."""
    if not isinstance(first, Settled | Interim):
        return rejected_id_message(line.id_text, first.reason.code)
    height = first.height if isinstance(first, Settled) else None
    return id_conflict_message(line, payment_of(first), height, wallet.terms, wallet.now_ms())


def day_of(outcome: ReceiptOutcome) -> str:
    time_ms = _receipt(outcome).block.header.time_ms
    return datetime.fromtimestamp(time_ms / 1_000, UTC).date().isoformat()
