"""Lets a gateway that has lost a message rebuild the copy that the payee's bank accepted.

After a restore, the message can have another `MsgId`, `CreDtTm` or settlement date. The receiver
must keep its copy, because a signed payment may commit to it. Its rejection therefore names that
copy's values, and the sender repeats the message with them. The values are in the rejection's text,
because gateways of 0.6.0 refuse new fields and read it there. Those texts are therefore part of the
protocol (see the wire formats), and only this module reads them.
"""

import re
from typing import Final, NamedTuple

from msgspec import structs

from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice
from tallystick.services.iso.store.interbank_store import Row, State

_CONFLICTING_MESSAGE: Final = "a different message was already accepted for this payment"
_ALREADY_PAID: Final = "this payment has already been made"
"""Starts a rejection whose values may only confirm the message of an existing payment."""
_NOT_PAID: Final = f"{_CONFLICTING_MESSAGE}; it has not been paid"
"""Without values, only this exact text says that the other message is unpaid."""
_HEADER: Final = re.compile(r"<GrpHdr><MsgId>([^<]*)</MsgId><CreDtTm>([^<]*)</CreDtTm>")
_DATE: Final = re.compile(r"(?<=<IntrBkSttlmDt>)[^<]*")
_TEXT: Final = 'the accepted copy has CreDtTm "{1}", IntrBkSttlmDt "{2}" and MsgId "{0}"'
_TEXT_PATTERN: Final = re.compile(
    _TEXT.format("(?P<message_id>[^<>]+)", "(?P<created>[-+:.TZ0-9]+)", "(?P<date>[-+:Z0-9]*)")
)


class CopyFields(NamedTuple):
    """The values in which two copies of a payment message may differ, as canonical XML text."""

    message_id: str
    created: str
    date: str

    def describe(self) -> str:
        """Return the text that `parse_conflict` reads."""
        return _TEXT.format(*self)

    def apply(self, document: bytes) -> bytes:
        """Return a canonical payment message with these values."""
        header = f"<GrpHdr><MsgId>{self.message_id}</MsgId><CreDtTm>{self.created}</CreDtTm>"
        text = _HEADER.sub(lambda _: header, document.decode(), count=1)
        return _DATE.sub(self.date, text, count=1).encode()


def extract_copy_fields(document: bytes) -> CopyFields:
    """Return the values of a canonical payment message."""
    header, date = _HEADER.search(document.decode()), _DATE.search(document.decode())
    message_id, created = header.groups() if header else ("", "")
    return CopyFields(message_id, created, date[0] if date else "")


class Conflict(NamedTuple):
    """What the payee's bank says about the other message that it has for a payment id."""

    may_be_paid: bool
    fields: CopyFields | None
    """The values of that message, if it differs in nothing else."""


def parse_conflict(text: str) -> Conflict | None:
    """Decode the result of `describe_conflict`. Return None for any other rejection."""
    if not text.startswith((_CONFLICTING_MESSAGE, _ALREADY_PAID)):
        return None
    match = _TEXT_PATTERN.search(text)
    fields = CopyFields(**match.groupdict()) if match else None
    may_be_paid = text.startswith(_ALREADY_PAID) if fields else text != _NOT_PAID
    return Conflict(may_be_paid, fields)


def is_same_message(first: AnnouncedPayment | Notice, second: AnnouncedPayment | Notice) -> bool:
    """Return whether two messages are equal, ignoring the header, salt and deadline."""
    if isinstance(first, AnnouncedPayment) and isinstance(second, AnnouncedPayment):
        second = structs.replace(second, salt=first.salt, until_ms=first.until_ms)
    return first == structs.replace(second, head=first.head)


def describe_conflict(
    row: Row, first: AnnouncedPayment | Notice | None, second: AnnouncedPayment | Notice
) -> str:
    """Explain a conflict, with what the sender needs to rebuild the first copy."""
    if isinstance(second, Notice):
        return _CONFLICTING_MESSAGE
    is_paid = row.state is not State.PENDING
    if isinstance(first, AnnouncedPayment):
        fields = extract_copy_fields(first.document)
        if is_same_message(first, structs.replace(second, document=fields.apply(second.document))):
            text = _ALREADY_PAID if is_paid else _CONFLICTING_MESSAGE
            return f"{text}; {fields.describe()}"
    return _ALREADY_PAID if is_paid else _NOT_PAID
