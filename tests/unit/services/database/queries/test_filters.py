"""Tests query filters at and beyond their limits."""

from typing import Any

import pytest

from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.database.view_models import AsOf, Page


@pytest.mark.parametrize(
    "given",
    [
        {"limit": 1},
        {"limit": LIMIT_MAX},
        {"amount_min": 0, "amount_max": AMOUNT_MINOR_MAX},
        {"other": b"\x01" * 20},
        {"other": 0},
    ],
)
def test_values_within_limits_are_accepted(given: dict[str, Any]) -> None:
    assert PaymentQuery(**given).newest_first


@pytest.mark.parametrize(
    "given",
    [
        {"limit": 0},
        {"limit": LIMIT_MAX + 1},
        {"amount_min": -1},
        {"amount_max": AMOUNT_MINOR_MAX + 1},
        {"other": b"\x01" * 19},
    ],
)
def test_values_beyond_limits_are_refused_with_message(given: dict[str, Any]) -> None:
    with pytest.raises(Refused) as exc_info:
        PaymentQuery(**given)
    assert exc_info.value.reason is RejectReason.BAD_REQUEST
    assert exc_info.value.detail.endswith(".")


def test_next_page_query_keeps_direction() -> None:
    page: Page[Any] = Page((), AsOf(9, 0), LedgerPosition(5, 1))
    assert PaymentQuery().next(page) == PaymentQuery(before=LedgerPosition(5, 1))
    assert PaymentQuery(newest_first=False).next(page) == PaymentQuery(
        newest_first=False, after=LedgerPosition(5, 1)
    )
    assert PaymentQuery().next(Page((), AsOf(9, 0), None)) is None
