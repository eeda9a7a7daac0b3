"""Formats the results of a liquidity simulation as a table and as JSON."""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any

from tallystick.cli.liquidity.payment_day import PaymentDay
from tallystick.cli.liquidity.simulation import LevelResult, Measures
from tallystick.network.wire.money import format_amount


def summary_of(day: PaymentDay, bank: int | None) -> str:
    """Describe the payments that the results cover."""
    own = [each.amount_minor for each in day.payments if bank in (None, each.payer)]
    whose = f"among {len(day.banks)} banks" if bank is None else f"from {day.banks[bank]}"
    return f"{len(own):,} payments {whose}, worth {_money(sum(own), day)} {day.asset}".rstrip()


def table_lines(day: PaymentDay, results: Sequence[LevelResult]) -> Iterator[str]:
    """Yield a table with one row for each level and method."""
    rows = [("level", "method", "liquidity", "used", "mean delay", "value settled", "unsettled")]
    for each in results:
        for name, run in (("gross", each.gross), ("netting", each.netting)):
            money = _money(run.provided_minor, day), _money(run.used_minor, day)
            ending = settled_share(run), f"{run.unsettled_payments:,}"
            rows.append((f"{each.percent} %", name, *money, _delay(run.delay_s), *ending))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(map(str.rjust, row, widths))


def document_of(
    day: PaymentDay, results: Sequence[LevelResult], bank: int | None
) -> dict[str, Any]:
    """Convert the results to a JSON object. Amounts are decimal strings."""

    def measures(run: Measures) -> dict[str, Any]:
        return {
            "used": format_amount(run.used_minor, day.decimals),
            "settled": format_amount(run.settled_minor, day.decimals),
            "unsettled_payments": run.unsettled_payments,
            "delay_s": round(run.delay_s, 1),
        }

    return {
        "asset": day.asset or None,
        "banks": len(day.banks),
        "bank": None if bank is None else day.banks[bank],
        "payments": sum(bank in (None, each.payer) for each in day.payments),
        "value": format_amount(results[0].gross.value_minor, day.decimals),
        "warnings": list(day.warnings),
        "levels": [
            {
                "percent": each.percent,
                "liquidity": format_amount(each.gross.provided_minor, day.decimals),
                "gross": measures(each.gross),
                "netting": measures(each.netting),
            }
            for each in results
        ],
    }


def settled_share(run: Measures) -> str:
    """Format the settled value as a percentage, rounded down so that only all of it is 100 %."""
    return f"{run.settled_minor * 1_000 // max(1, run.value_minor) / 10:.1f} %"


def _money(minor: int, day: PaymentDay) -> str:
    return f"{Decimal(format_amount(minor, day.decimals)):,}"


def _delay(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes} min {rest:02} s"
