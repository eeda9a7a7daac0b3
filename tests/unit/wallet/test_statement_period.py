"""A proven statement is accepted for a period only if it covers the whole period.

The test statement runs from the network's first block, on the morning of 5 January (UTC), to the
next afternoon. In Hawaii's time zone, that covers all of 5 January.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.statement_file import totals_of
from tallystick.wallet.errors import BadFile, NotSent, Untrusted
from tallystick.wallet.history.receipt_checks import check_period
from tests.unit.network.proofs.test_statement_verifier import kept, statement

HAWAII = "Pacific/Honolulu"


def test_a_whole_day_is_covered_where_it_begins_and_ends_within_the_statement() -> None:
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


def test_of_a_day_that_is_not_over_it_is_all_that_there_was() -> None:
    height = kept().records[-1].block.header.height
    check_period(statement(), "2026-01-06", HAWAII, height)
    with pytest.raises(Untrusted):
        check_period(statement(), "2026-01-06", HAWAII, height + 1)


def test_a_business_date_is_covered_once_each_of_its_assets_has_closed() -> None:
    last_ms = statement().records[-1].block.header.time_ms
    closes_ms = dict.fromkeys((each.asset for each in totals_of(statement())), last_ms)
    check_period(statement(), "2026-01-06", HAWAII, 0, closes_ms)
    for wrong in (closes_ms | {min(closes_ms): last_ms + 1}, {"OTHER": last_ms}):
        with pytest.raises(Untrusted):
            check_period(statement(), "2026-01-06", HAWAII, 0, wrong)


def test_what_is_no_period_and_no_time_zone_is_named() -> None:
    with pytest.raises(BadFile, match="'Europe/Atlantis'"):
        check_period(statement(), "2026", "Europe/Atlantis", 0)
    with pytest.raises(NotSent, match="a year, a month or a day"):
        check_period(statement(), "soon", "UTC", 0)
