"""Checks that the demo's payment file matches its generator, and that the final balances do not
depend on the payment order.
"""

import random
from collections import Counter
from pathlib import Path

import demos.day
import demos.expected_balances

FILE = Path(demos.day.__file__).with_name("day.csv")


def read_rows() -> tuple[list[demos.expected_balances.Row], list[demos.expected_balances.Row]]:
    """Return the morning's issuances and the day's payments."""
    lines = list(demos.expected_balances.read_rows(FILE))
    return (
        [row for row in lines if row.payer == demos.expected_balances.ISSUER],
        [row for row in lines if row.payer != demos.expected_balances.ISSUER],
    )


def compute_totals(
    lines: list[demos.expected_balances.Row],
) -> demos.expected_balances.ExpectedTotals:
    return demos.expected_balances.compute_expected_totals(
        lines, demos.day.CAP_MINOR, demos.day.ROLLING_MINOR
    )


def test_shipped_file_matches_generator(tmp_path: Path) -> None:
    demos.day.write_csv(tmp_path / "day.csv", demos.day.generate_day(1826))
    assert (tmp_path / "day.csv").read_bytes() == FILE.read_bytes()


def test_demo_day_has_expected_size_and_rejections() -> None:
    morning, day = read_rows()
    result = compute_totals(morning + day)
    payers = {row.payer for row in day}
    assert len(day) >= 5_000
    assert len(payers) >= 300
    assert {name.split("/")[0] for name in payers} == set(demos.day.BANKS)
    assert {row.asset for row in day} == {"USD", "EUR"}
    assert result.rejected == {
        "CAP_PER_PAYMENT": 40,
        "ROLLING_TOTAL": 8,
        "INSUFFICIENT_FUNDS": 136,
        "ID_TAKEN": 30,
    }
    assert result.repeated == 60
    assert (
        sum(Counter(row.message for row in day).values()) - len({row.message for row in day}) == 60
    )


def test_final_balances_do_not_depend_on_order() -> None:
    morning, day = read_rows()
    expected = compute_totals(morning + day)
    for seed in range(20):
        random.Random(seed).shuffle(day)
        assert compute_totals(morning + day) == expected, f"order {seed}"


def test_no_balance_is_negative_and_supply_is_conserved() -> None:
    morning, day = read_rows()
    result = compute_totals(morning + day)
    assert min(result.balances.values()) >= 0
    for asset, supply in result.supply.items():
        total = sum(amount for (_, code), amount in result.balances.items() if code == asset)
        assert total == supply


def test_amounts_are_parsed_exactly() -> None:
    assert demos.expected_balances.parse_minor("0.29") == 29
    assert demos.expected_balances.parse_minor("90071992547409.93") == 9_007_199_254_740_993
    for invalid in ("1", "1.2", "1.234", "-1.00", "1,00", "1e2.00", ""):
        try:
            demos.expected_balances.parse_minor(invalid)
        except ValueError:
            continue
        raise AssertionError(f"{invalid!r} was read")
