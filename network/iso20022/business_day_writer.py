"""Writes business day information (camt.019), which answers a camt.018.

Each currency has its own calendar, so each gets its own report (`BizRpt`).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.status_writer import Writer, answer_header
from tallystick.network.iso20022.values import BusinessDayRequest
from tallystick.network.iso20022.xml_writer import branch, day, document, file, leaf, moment

NAME: Final = "camt.019.001.07"

_SYSTEM: Final = "<SysId><MktInfrstrctrId><Prtry>TALLYSTICK</Prtry></MktInfrstrctrId></SysId>"


@dataclass(frozen=True, slots=True)
class DayReport:
    """One currency's business day."""

    currency: str
    day: date
    status: str
    """ACTV (active), CLSG (closing) or CLSD (closed)."""
    events: Sequence[tuple[str, datetime]] = ()
    """The name and scheduled time of each event, in order."""


@dataclass(frozen=True, slots=True)
class DayError:
    """Why a requested business day cannot be reported."""

    code: str
    text: str


def business_day_file(
    by: Writer, about: Message, reports: Sequence[DayReport | DayError], now: datetime, number: str
) -> bytes:
    """Return the camt.019 that answers a camt.018.

    Args:
        reports: At least one report or error.
        number: The response's own message id.
    """
    request = about.content
    if not isinstance(request, BusinessDayRequest):
        raise TypeError(f"{about.name} is not a request for business day information")
    query = leaf("MsgId", request.message_id), leaf("MsgNmId", about.name)
    content = branch(
        "RtrBizDayInf",
        branch(
            "MsgHdr", leaf("MsgId", number), moment("CreDtTm", now), branch("OrgnlBizQry", *query)
        ),
        branch(
            "RptOrErr",
            *(branch("BizRpt", _SYSTEM, branch("BizDayOrErr", _report(it, now))) for it in reports),
        ),
    )
    return file(answer_header(by, about.header, NAME, now, number), document(NAME, content))


def _report(report: DayReport | DayError, now: datetime) -> str:
    if isinstance(report, DayError):
        error = branch("Err", leaf("Prtry", report.code))
        return branch("BizErr", error, leaf("Desc", report.text, 140))
    events = (
        branch(
            "Evt",
            branch("Tp", branch("Prtry", leaf("Id", name))),
            moment("SchdldTm", at),
            moment("FctvTm", at if at <= now else None),
        )
        for name, at in report.events
    )
    return branch(
        "BizDayInf",
        branch("SysDt", day("Dt", report.day)),
        branch("SysSts", branch("Sts", leaf("Cd", report.status))),
        branch("SysInfPerCcy", leaf("SysCcy", report.currency), *events),
    )
