"""Asks the network what became of payments of a file that this computer's journals do not know: a colleague may have begun the list on another
one, and a spreadsheet may have changed its ids since.

Decided here: which lines are paid already, and which must not be paid before a person has looked. Not here: what the journals say
(`payment_file.duplicate_detection`), and who may say that an id was never used (`wallet.submission.used_ids`).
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
from tallystick.wallet.cli.payment_file.id_conflicts import taken_by, used_up
from tallystick.wallet.cli.payment_file.journal import Key
from tallystick.wallet.cli.payment_file.lines import key_of, transfer_of
from tallystick.wallet.cli.payment_file.results import End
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

QUESTIONS: Final = 16
"""Asked at once."""

FEW: Final = 8
"""So many are asked for one by one, without a question for all."""

RESPELLED_MAX: Final = 100
"""Lines of a file whose former ids are looked for: a spreadsheet changes the ids of a list in one way."""


@dataclass(slots=True)
class Known:
    """What the network says of a file's lines."""

    ends: dict[Key, End] = field(default_factory=dict)
    """What became of the same payment under the same id."""
    faults: dict[int, str] = field(default_factory=dict)
    """By line number: why it is not paid now, and what to do."""


async def look_up(wallet: "Wallet", lines: Sequence[Line], here: Collection[Key]) -> Known:
    """What became of these lines, which no journal knows. `here`: the keys of all lines of the file."""
    known = Known()
    found = await outcomes_of(wallet, map(key_of, lines))
    fresh = [line for line in lines if key_of(line) not in found]
    again = await _paid_again(wallet, lines, found)
    for line in lines:
        if (first := found.get(key_of(line))) is not None:
            _judge(wallet, line, _counting(wallet, line, first, again.get(key_of(line))), known)
    await _look_for_former_ids(wallet, fresh, here, known)
    return known


async def outcomes_of(wallet: "Wallet", keys: Iterable[Key]) -> dict[Key, ReceiptOutcome]:
    """The proven outcomes that these (account, id) have ever had; those without one are missing. `Unreachable` if nobody can say."""
    found: dict[Key, ReceiptOutcome] = {}
    left = iter(await _look_up_together(wallet, list(keys), found))

    async def ask() -> None:
        for account, id_ in left:
            outcome = await wallet.used_ids.outcome_ever(AccountId(account), PaymentId(id_))
            if not isinstance(outcome, NoOutcome):
                found[account, id_] = outcome

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(QUESTIONS):
                group.create_task(ask())
    except BaseExceptionGroup as several:
        raise several.exceptions[0] from None
    return found


async def _look_up_together(
    wallet: "Wallet", keys: Sequence[Key], found: dict[Key, ReceiptOutcome]
) -> Sequence[Key]:
    """Add to `found` what has settled, as far as it can be had for many at once. Returns the keys that are still open."""
    if len(keys) < FEW:
        return keys
    by_account: dict[bytes, list[bytes]] = defaultdict(list)
    for account, id_ in keys:
        by_account[account].append(id_)
    left: list[Key] = []
    for account, ids in by_account.items():
        used = await perhaps_used(wallet.endpoints, wallet.checker, account, ids)
        settled = await settled_among(wallet.endpoints, wallet.checker, wallet.digester, account, [*used])  # fmt: skip
        found |= {(account, id_): outcome for id_, outcome in settled.items()}
        left += [(account, id_) for id_ in used if id_ not in settled]
    return left


async def _paid_again(
    wallet: "Wallet", lines: Iterable[Line], found: Mapping[Key, ReceiptOutcome]
) -> dict[Key, ReceiptOutcome]:
    """Return, for lines whose ids were used up by a rejection, the later attempt that has settled or waits. `found`: their first outcomes."""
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


def _is_its(wallet: "Wallet", line: Line, outcome: ReceiptOutcome) -> bool:
    """Whether the outcome is that of the line's payment, under whatever id."""
    signed = payment_of(outcome)
    return same_intent(signed, transfer_of(wallet, replace(line, id=PaymentId(signed.id))))


def _counting(
    wallet: "Wallet", line: Line, first: ReceiptOutcome, later: ReceiptOutcome | None
) -> ReceiptOutcome:
    """Return the outcome that a line is judged by: that of a later attempt, unless the line says what only the first one said."""
    if later is None or (_is_its(wallet, line, first) and not _is_its(wallet, line, later)):
        return first
    return later


def _judge(wallet: "Wallet", line: Line, first: ReceiptOutcome, known: Known) -> None:
    signed, height = payment_of(first), first.height
    sent = sent_as(line, PaymentId(signed.id))
    is_recent = wallet.now_ms() <= signed.valid_until_ms + wallet.terms.max_validity_ms
    if not _is_its(wallet, line, first):
        if is_recent:  # later, next month's file may use the id again
            known.faults[line.number] = conflict(wallet, sent, first)
    elif isinstance(first, Settled) and not is_recent:
        known.faults[line.number] = (
            f"{sent.id_text} paid this already on {day_of(first)}, in block {height}, from another computer:"
            " leave the line out, or say --new-payments if it is to be paid once more"
        )
    else:
        known.ends[key_of(line)] = end_of(first)


async def _look_for_former_ids(
    wallet: "Wallet", lines: Sequence[Line], here: Collection[Key], known: Known
) -> None:
    """Find lines that were sent under an id that a spreadsheet has changed, here or there: 0001 became 1. One that was rejected counts as
    well, since it may be paid again under the former id."""
    formers = _respelled(_spread(lines, RESPELLED_MAX), here)
    found = await outcomes_of(wallet, {key_of(former) for _, former in formers})
    if len(lines) > RESPELLED_MAX and found:  # then all lines are looked for in the same way
        widths = {len(former.id_text) for _, former in formers if key_of(former) in found}
        formers = _respelled(lines, here, widths)
        found = await outcomes_of(wallet, {key_of(former) for _, former in formers})
    again = await _paid_again(wallet, (former for _, former in formers), found)
    for line, former in formers:
        if (first := found.get(key_of(former))) is None:
            continue
        outcome = _counting(wallet, line, first, again.get(key_of(former)))
        if _is_its(wallet, line, outcome):
            ended = "rejected" if _has_failed(outcome) else "made"
            known.faults[line.number] = (
                f"the id is {line.id_text!r}, and was {former.id_text!r} when this payment was {ended} on {day_of(outcome)}, in block {outcome.height}:"
                " write that id again, or say --new-payments if this is a new payment"
            )


def _respelled(
    lines: Iterable[Line], here: Collection[Key], widths: Collection[int] = ()
) -> list[tuple[Line, Line]]:
    """Return each line beside itself under every other spelling of its id that the file does not have; of these lengths, if any are named."""
    pairs = []
    for line in lines:
        for name in former_spellings(line.id_text):
            if not widths or len(name) in widths:
                with suppress(Refused):  # in capitals it may be too long for an id
                    pairs.append((line, replace(line, id=parse_id(name), id_text=name)))
    return [(line, former) for line, former in pairs if key_of(former) not in here]


def _spread(lines: Sequence[Line], count: int) -> Iterable[Line]:
    """All lines, or of a long file the first ones and some from everywhere."""
    if len(lines) <= count:
        return lines
    first = list(islice(lines, count // 2))
    return first + list(lines[len(first) :: len(lines) // (count - len(first)) + 1])


def payment_of(outcome: ReceiptOutcome) -> Transaction:
    """What was signed under the id."""
    return decode(_receipt(outcome).transaction)


def _receipt(outcome: ReceiptOutcome) -> Receipt:
    return present(outcome.receipt, "an outcome that was looked up, without its receipt")


def end_of(first: ReceiptOutcome) -> End:
    """The earlier outcome as that of a line; what still waits is not known yet."""
    if isinstance(first, Interim):
        return Held(first, "Sent before under this id")
    return before(first)


def conflict(wallet: "Wallet", line: Line, first: ReceiptOutcome) -> str:
    """Why a line cannot be paid under an id that another payment has."""
    if not isinstance(first, Settled | Interim):
        return used_up(line.id_text, first.reason.code)
    height = first.height if isinstance(first, Settled) else None
    return taken_by(line, payment_of(first), height, wallet.terms, wallet.now_ms())


def day_of(outcome: ReceiptOutcome) -> str:
    time_ms = _receipt(outcome).block.header.time_ms
    return datetime.fromtimestamp(time_ms / 1_000, UTC).date().isoformat()
