"""Derives the ids under which a rejected payment is retried.

A rejection consumes the payment's id. Retry ids are derived deterministically from the original, so
every retry of a line uses the same id on any computer, and at most one of them is paid.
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
"""Maximum number of retries for one line."""

_MARK: Final = "/again-"
_LATER: Final = re.compile(f"(.+){_MARK}([0-9]{{1,2}})")


def id_text_of_attempt(id_text: str, id_: PaymentId, attempt: int) -> str:
    """Return the id text for a retry, such as `0002/again-1` for the first retry of 0002. Attempt 0
    is the original id.
    """
    if not attempt:
        return id_text
    text = plain(id_text)
    if not _is_reference(text, id_) or len(f"{text}{_MARK}{ATTEMPTS_MAX}") > REFERENCE_LENGTH_MAX:
        text = id_.hex()  # canonical form, since hex may be uppercase or start with 0x
    return f"{text}{_MARK}{attempt}"


def attempt_of(line: Line, attempt: int) -> Line:
    """Return a copy of a payment file line with the id for the given retry number. Number 0 keeps
    the original id.
    """
    if not attempt:
        return line
    text = id_text_of_attempt(line.id_text, line.id, attempt)
    return replace(line, id=parse_id(text), id_text=text)


def sent_as(line: Line, id_: PaymentId) -> Line:
    """Return a payment file line as it was sent under the given id, which may be the id of a retry.
    Return the line unchanged if the id belongs to none of its retries.
    """
    if id_ == line.id:
        return line
    later = (attempt_of(line, attempt) for attempt in range(1, ATTEMPTS_MAX + 1))
    return next((each for each in later if each.id == id_), line)


def ids_after(id_text: str, id_: PaymentId) -> Iterator[PaymentId]:
    """Yield, in order, the ids of the retries that can follow a payment. The payment may itself be
    a retry.
    """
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
