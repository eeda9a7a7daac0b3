"""Parses the filters of the case list and the access log, for both the API and the web pages."""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Final, TypeVar

from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.query_parameters import parse_account_param, parse_int_param
from tallystick.services.compliance.alerts import AlertSource
from tallystick.services.compliance.cases.access_log_queries import AccessQuery
from tallystick.services.compliance.cases.hit_queue import HitOrder
from tallystick.services.compliance.cases.queries import CaseQuery
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.database.store.access_log import AccessAction

E = TypeVar("E", bound=StrEnum)
Period = tuple[int | None, int | None]
"""A start and an exclusive end in Unix milliseconds. None leaves that side open."""

_CASE_NUMBER: Final = re.compile(r"[0-9]{1,9}")


def parse_case_query(fields: Mapping[str, str], period: Period) -> CaseQuery:
    """Parse non-empty query parameters. Raises `Refused(BAD_REQUEST)` for an invalid one."""
    outcome = parse_enum_field(CaseOutcome, fields, "outcome")
    from_ms, to_ms = period
    return CaseQuery(
        state=fields.get("state", "open" if outcome is None else "closed"),
        source=parse_enum_field(AlertSource, fields, "source"),
        outcome=outcome,
        owner=_parse_user_field(fields, "owner"),
        account=parse_account_param(fields["account"]) if "account" in fields else None,
        from_ms=from_ms,
        to_ms=to_ms,
        cursor=fields.get("cursor", ""),
        limit=parse_int_param(fields.get("limit", "50"), "limit"),
    )


def parse_hit_page(fields: Mapping[str, str]) -> tuple[HitOrder, int]:
    """Parse the order and the offset of a page of hits, or raise `Refused(BAD_REQUEST)`."""
    order = parse_enum_field(HitOrder, fields, "sort") or HitOrder.OLDEST
    return order, parse_int_param(fields.get("offset", "0"), "offset")


def parse_access_query(fields: Mapping[str, str], period: Period) -> AccessQuery:
    """Parse non-empty query parameters. Raises `Refused(BAD_REQUEST)` for an invalid one."""
    return AccessQuery(
        user=_parse_user_field(fields, "user"),
        action=parse_enum_field(AccessAction, fields, "action"),
        from_ms=period[0],
        to_ms=period[1],
        before=parse_int_param(fields["cursor"], "cursor") if "cursor" in fields else None,
        limit=parse_int_param(fields.get("limit", "50"), "limit"),
    )


def parse_case_number(text: str) -> int:
    """Parse the case number in a path. Raises `Refused(NOT_FOUND)` if it is malformed."""
    if not _CASE_NUMBER.fullmatch(text):
        raise Refused(RejectReason.NOT_FOUND, "A case is identified by its number, such as 17.")
    return int(text)


def parse_enum_field(enum_type: type[E], fields: Mapping[str, str], name: str) -> E | None:
    """Return the enumeration member that a field names, or None if the field is empty."""
    try:
        return enum_type(fields[name]) if fields.get(name) else None
    except ValueError:
        raise bad_request_error(f"{name} must be one of {', '.join(enum_type)}.") from None


def _parse_user_field(fields: Mapping[str, str], name: str) -> str:
    user = fields.get(name, "")
    if not user.isprintable():
        raise bad_request_error(f"{name} must not contain control characters.")
    return user
