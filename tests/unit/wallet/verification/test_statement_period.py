"""A proven statement is accepted for a period only if it covers the whole period.

The test statement runs from the network's first block, on the morning of 5 January (UTC), to the
next afternoon. In Hawaii's time zone, that covers all of 5 January.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.statement_file import compute_asset_totals
from tallystick.wallet.errors import BadFile, NotSent, Untrusted
from tallystick.wallet.history.receipt_checks import check_period
from tests.unit.network.proofs.sample_statement import get_fixture, statement

HAWAII = "Pacific/Honolulu"


def test_statement_must_cover_whole_period() -> None:
    check_period(statement(), "2026-01-05", HAWAII, 0)
    begins_late = replace(statement(), records=statement().records[1:])
    with pytest.raises(Untrusted, match=r"2026-01-05 15:.* which does not cover all of 2026-01-05"):
        check_period(begins_late, "2026-01-05", "UTC", 0)
    for period, zone in (
        ("2026-01-06", HAWAII),
        ("2026-01", HAWAII),
        ("2026", "UTC"),
    ):
        with pytest.raises(Untrusted, match=f"2026-01-0.* which does not cover all of {period}"):
            check_period(statement(), period, zone, 0)


def test_statement_for_open_day_must_reach_current_height() -> None:
    height = get_fixture().records[-1].block.header.height
    check_period(statement(), "2026-01-06", HAWAII, height)
    with pytest.raises(Untrusted):
        check_period(statement(), "2026-01-06", HAWAII, height + 1)


def test_business_date_is_covered_once_all_assets_close() -> None:
    last_ms = statement().records[-1].block.header.time_ms
    closes_ms = dict.fromkeys((total.asset for total in compute_asset_totals(statement())), last_ms)
    check_period(statement(), "2026-01-06", HAWAII, 0, closes_ms)
    for invalid_closes in (closes_ms | {min(closes_ms): last_ms + 1}, {"OTHER": last_ms}):
        with pytest.raises(Untrusted):
            check_period(statement(), "2026-01-06", HAWAII, 0, invalid_closes)


def test_invalid_period_or_zone_gives_clear_error() -> None:
    with pytest.raises(BadFile, match="'Europe/Atlantis'"):
        check_period(statement(), "2026", "Europe/Atlantis", 0)
    with pytest.raises(NotSent, match="a year, a month or a day"):
        check_period(statement(), "soon", "UTC", 0)
