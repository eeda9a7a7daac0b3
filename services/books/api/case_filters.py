"""Parses the filters of the case list and the access log, for both the API and the web pages."""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Final, TypeVar

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.query_parameters import account_from, number_from
from tallystick.services.books.case_views import CaseOutcome
from tallystick.services.books.queries.access_log import AccessQuery
from tallystick.services.books.queries.cases import CaseQuery
from tallystick.services.books.store.access_log import AccessAction
from tallystick.services.books.store.alerts import AlertSource

E = TypeVar("E", bound=StrEnum)
Period = tuple[int | None, int | None]
"""A start and an exclusive end in Unix milliseconds. None leaves that side open."""

_CASE_NUMBER: Final = re.compile(r"[0-9]{1,9}")


def case_query(fields: Mapping[str, str], period: Period) -> CaseQuery:
    """Parse non-empty query parameters. Raises `Refused(BAD_REQUEST)` for an invalid one."""
    outcome = choice(CaseOutcome, fields, "outcome")
    return CaseQuery(
        state=fields.get("state", "open" if outcome is None else "closed"),
        source=choice(AlertSource, fields, "source"),
        outcome=outcome,
        owner=_user(fields, "owner"),
        account=account_from(fields["account"]) if "account" in fields else None,
        from_ms=period[0],
        to_ms=period[1],
        cursor=fields.get("cursor", ""),
        limit=number_from(fields.get("limit", "50"), "limit"),
    )


def access_query(fields: Mapping[str, str], period: Period) -> AccessQuery:
    """Parse non-empty query parameters. Raises `Refused(BAD_REQUEST)` for an invalid one."""
    return AccessQuery(
        user=_user(fields, "user"),
        action=choice(AccessAction, fields, "action"),
        from_ms=period[0],
        to_ms=period[1],
        before=number_from(fields["cursor"], "cursor") if "cursor" in fields else None,
        limit=number_from(fields.get("limit", "50"), "limit"),
    )


def case_number(text: str) -> int:
    """Parse the case number in a path. Raises `Refused(NOT_FOUND)` if it is malformed."""
    if not _CASE_NUMBER.fullmatch(text):
        raise Refused(RejectReason.NOT_FOUND, "A case is identified by its number, such as 17.")
    return int(text)


def choice(kind: type[E], fields: Mapping[str, str], name: str) -> E | None:
    """Return the enumeration member that a field names, or None if the field is empty."""
    try:
        return kind(fields[name]) if fields.get(name) else None
    except ValueError:
        raise Refused(
            RejectReason.BAD_REQUEST, f"{name} must be one of {', '.join(kind)}."
        ) from None


def _user(fields: Mapping[str, str], name: str) -> str:
    user = fields.get(name, "")
    if not user.isprintable():
        raise Refused(RejectReason.BAD_REQUEST, f"{name} must not contain control characters.")
    return user
