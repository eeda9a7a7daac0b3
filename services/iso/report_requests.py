"""Answers a camt.060 with the requested reports, or with an admi.002 that explains the error.

Only this bank's accounts are reported. A request without an account refers to the bank's root
account. `account_reports` produces the content.
"""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from hashlib import sha256
from typing import Final

from tallystick.network.iso20022.camt_writer import CLOSED_DAY, SINGLE, WITHIN_DAY, OriginalQuery
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.status_writer import Writer, rejection_file
from tallystick.network.iso20022.values import Account, AskedReport, ReportRequest
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.iso.account_ids import parse_short_account_number, short_account_number
from tallystick.services.iso.account_reports import Reporter, ReportFile

DAYS_MAX: Final = 366
"""Maximum number of days in one request. Each day is a separate report."""

KINDS: Final = {name[:8]: name for name in (WITHIN_DAY, CLOSED_DAY, SINGLE)}
"""Full names of the supported reports, by message type without the version."""


class _Declined(Exception):
    """A report request that cannot be served, with a reason code, a message and the invalid
    element.
    """

    def __init__(self, code: str, sentence: str, element: str) -> None:
        super().__init__(sentence)
        self.code = code
        self.sentence = sentence
        self.element = element


@dataclass(frozen=True, slots=True)
class _Found:
    """A validated report request: the report type, the account and the days."""

    name: str
    account: bytes
    days: Sequence[date | None]
    """None stands for each currency's latest day."""


async def requested_reports(
    reporter: Reporter, about: Message, now: datetime
) -> AsyncIterator[ReportFile]:
    """Yield the files that answer a camt.060: the pages of each requested report, or a
    rejection.
    """
    request = about.content
    if not isinstance(request, ReportRequest):
        raise TypeError(f"{about.name} is not a report request")
    asked = OriginalQuery(request.message_id, about.name, request.created)
    for number, wish in enumerate(request.reports, 1):
        place = f"AcctRptgReq/RptgReq[{number}]"
        try:
            found = await reporter.books.ask(_validated_request, reporter, wish)
            for day in found.days:
                async for file in reporter.day(
                    found.name, found.account, day, now, asked, about.header
                ):
                    yield file
        except _Declined as why:
            yield _refusal(
                reporter.by, about, number, why.code, why.sentence, f"{place}/{why.element}", now
            )
        except Refused as why:
            yield _refusal(reporter.by, about, number, "NARR", why.detail, place, now)


def _refusal(
    by: Writer, about: Message, number: int, code: str, sentence: str, place: str, now: datetime
) -> ReportFile:
    digest = sha256(about.content_hash + number.to_bytes(4)).hexdigest()[:24]
    message_id = f"060-{digest}"
    reference = about.reference or ""
    content = rejection_file(by, reference, code, sentence, place, now, message_id, about.header)
    return ReportFile(message_id, content)


def _validated_request(look: ReadSnapshot, reporter: Reporter, wish: AskedReport) -> _Found:
    name = KINDS.get(wish.message_name[:8])
    if name is None or wish.message_name not in (name, name[:8]):
        known = ", ".join(KINDS.values())
        raise _Declined(
            "NARR", f"{wish.message_name} is not supported. Request one of {known}.", "ReqdMsgNmId"
        )
    account = _account(look, reporter, wish.account)
    if wish.first_day is None:
        return _Found(name, account, [None])
    newest = reporter.latest_date(look, name, account)
    first, last = wish.first_day, min(wish.last_day or newest, newest)
    if first > newest:
        what = "has not ended" if name == CLOSED_DAY else "has not started"
        raise _Declined(
            "DT01", f"No report is available: {first} {what} yet in the books service.", "RptgPrd"
        )
    if last < first:
        raise _Declined("DT01", f"The period ends before its start date, {first}.", "RptgPrd")
    if (last - first).days >= DAYS_MAX:
        raise _Declined(
            "DT01", f"The period is longer than the limit of {DAYS_MAX} days.", "RptgPrd"
        )
    return _Found(
        name, account, [first + timedelta(days=n) for n in range((last - first).days + 1)]
    )


def _account(look: ReadSnapshot, reporter: Reporter, asked: Account | None) -> bytes:
    """Resolve a requested account of this bank by IBAN or number, short number, or ledger alias."""
    if asked is None:
        return parse_short_account_number(look, short_account_number(reporter.bank, 0)) or b""
    account = (
        reporter.known.account(look.connection, asked)
        or parse_short_account_number(look, asked.number or "")
        or _alias(asked)
    )
    try:
        require_readable_account(look, reporter.viewer, account or b"")
    except Refused:
        shown = asked.iban or asked.number
        raise _Declined("AC01", f"{shown} is not an account at this bank.", "Acct") from None
    return account or b""


def _alias(asked: Account) -> bytes | None:
    try:
        return parse_account(asked.alias or "")
    except Refused:
        return None
