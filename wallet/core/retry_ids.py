"""Makes the ids under which a rejected payment is paid again.

An id pays once and is used up by a rejection as well. The new id follows from the old one, so whoever pays the line again, on whatever
computer and however often, does it under the same new id, and at most one of them is paid.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from tallystick.network.proofs.payment_details import REFERENCE_LENGTH_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.text_checks import plain
from tallystick.wallet.core.payment_file import Line
from tallystick.wallet.core.tx_builder import id_from_reference, parse_id

ATTEMPTS_MAX: Final = 20
"""How often one line may be rejected and paid again."""

_MARK: Final = "/again-"
_LATER: Final = re.compile(f"(.+){_MARK}([0-9]{{1,2}})")


def id_text_of_attempt(id_text: str, id_: PaymentId, attempt: int) -> str:
    """Return the reference of a line's later attempt: `0002/again-1` for the first one after 0002 was rejected. Attempt 0 is the line itself."""
    if not attempt:
        return id_text
    text = plain(id_text)
    if not _is_reference(text, id_) or len(f"{text}{_MARK}{ATTEMPTS_MAX}") > REFERENCE_LENGTH_MAX:
        text = id_.hex()  # an id may be written in several ways, in capitals or with 0x
    return f"{text}{_MARK}{attempt}"


def attempt_of(line: Line, attempt: int) -> Line:
    """The line under the id of a later attempt."""
    if not attempt:
        return line
    text = id_text_of_attempt(line.id_text, line.id, attempt)
    return replace(line, id=parse_id(text), id_text=text)


def sent_as(line: Line, id_: PaymentId) -> Line:
    """The line under the id that its payment has: its own, or that of a later attempt."""
    if id_ == line.id:
        return line
    later = (attempt_of(line, attempt) for attempt in range(1, ATTEMPTS_MAX + 1))
    return next((each for each in later if each.id == id_), line)


def ids_after(id_text: str, id_: PaymentId) -> Iterator[PaymentId]:
    """Yield the ids of the attempts that may follow a payment, in their order. The payment may itself be a later attempt."""
    done = 0
    if (later := _LATER.fullmatch(plain(id_text))) and _is_reference(later[0], id_):
        id_text, done = later[1].strip(), int(later[2])
        try:
            id_ = parse_id(id_text)
        except Refused:
            return
    for attempt in range(done + 1, ATTEMPTS_MAX + 1):
        yield parse_id(id_text_of_attempt(id_text, id_, attempt))


def _is_reference(text: str, id_: PaymentId) -> bool:
    try:
        return id_from_reference(text) == id_
    except Refused:
        return False
