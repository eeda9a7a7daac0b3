"""Writes business day information (camt.019), which answers a camt.018.

Each currency has its own calendar, so each gets its own report (`BizRpt`).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime
from typing import Final

from tallystick.network.iso20022.header_writer import RespondingBank, build_response_file
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BusinessDayRequest
from tallystick.network.iso20022.xml_writer import (
    date_element,
    datetime_element,
    parent_element,
    text_element,
)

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


def build_business_day_file(
    writer: RespondingBank,
    request_message: Message,
    reports: Sequence[DayReport | DayError],
    now: datetime,
    message_id: str,
) -> bytes:
    """Return the camt.019 that answers a camt.018.

    Args:
        reports: At least one report or error.
        message_id: The response's own message id.
    """
    request = request_message.content
    if not isinstance(request, BusinessDayRequest):
        raise TypeError(f"{request_message.name} is not a request for business day information")
    query = text_element("MsgId", request.message_id), text_element("MsgNmId", request_message.name)
    report_elements = (
        parent_element(
            "BizRpt", _SYSTEM, parent_element("BizDayOrErr", _build_day_report(report, now))
        )
        for report in reports
    )
    content = parent_element(
        "RtrBizDayInf",
        parent_element(
            "MsgHdr",
            text_element("MsgId", message_id),
            datetime_element("CreDtTm", now),
            parent_element("OrgnlBizQry", *query),
        ),
        parent_element("RptOrErr", *report_elements),
    )
    return build_response_file(writer, request_message.header, NAME, content, now, message_id)


def _build_day_report(report: DayReport | DayError, now: datetime) -> str:
    if isinstance(report, DayError):
        error = parent_element("Err", text_element("Prtry", report.code))
        return parent_element("BizErr", error, text_element("Desc", report.text, 140))
    events = (
        parent_element(
            "Evt",
            parent_element("Tp", parent_element("Prtry", text_element("Id", name))),
            datetime_element("SchdldTm", scheduled_at),
            datetime_element("FctvTm", scheduled_at if scheduled_at <= now else None),
        )
        for name, scheduled_at in report.events
    )
    return parent_element(
        "BizDayInf",
        parent_element("SysDt", date_element("Dt", report.day)),
        parent_element("SysSts", parent_element("Sts", text_element("Cd", report.status))),
        parent_element("SysInfPerCcy", text_element("SysCcy", report.currency), *events),
    )
