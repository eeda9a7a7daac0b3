"""Formats the results of a liquidity simulation as a table and as JSON."""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any

from tallystick.network.wire.money import format_amount
from tallystick.services.liquidity.payment_day import PaymentDay
from tallystick.services.liquidity.simulation import LevelResult, RunMetrics


def format_summary(day: PaymentDay, bank: int | None) -> str:
    """Describe the payments that the results cover."""
    amounts = [payment.amount_minor for payment in day.payments if bank in (None, payment.payer)]
    scope = f"among {len(day.banks)} banks" if bank is None else f"from {day.banks[bank]}"
    return f"{len(amounts):,} payments {scope}, worth {_format_money(sum(amounts), day)} {day.asset}".rstrip()


def format_table(day: PaymentDay, results: Sequence[LevelResult]) -> Iterator[str]:
    """Yield a table with one row for each level and method."""
    rows = [("level", "method", "liquidity", "used", "mean delay", "value settled", "unsettled")]
    for result in results:
        for method, metrics in (("gross", result.gross), ("netting", result.netting)):
            cells = (
                f"{result.percent} %",
                method,
                _format_money(metrics.provided_minor, day),
                _format_money(metrics.used_minor, day),
                _format_delay(metrics.delay_s),
                format_settled_share(metrics),
                f"{metrics.unsettled_payments:,}",
            )
            rows.append(cells)
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(map(str.rjust, row, widths))


def results_to_json(
    day: PaymentDay, results: Sequence[LevelResult], bank: int | None
) -> dict[str, Any]:
    """Convert the results to a JSON object. Amounts are decimal strings."""

    def metrics_to_json(metrics: RunMetrics) -> dict[str, Any]:
        return {
            "used": format_amount(metrics.used_minor, day.decimals),
            "settled": format_amount(metrics.settled_minor, day.decimals),
            "unsettled_payments": metrics.unsettled_payments,
            "delay_s": round(metrics.delay_s, 1),
        }

    return {
        "asset": day.asset or None,
        "banks": len(day.banks),
        "bank": None if bank is None else day.banks[bank],
        "payments": sum(bank in (None, payment.payer) for payment in day.payments),
        "value": format_amount(results[0].gross.value_minor, day.decimals),
        "warnings": list(day.warnings),
        "levels": [
            {
                "percent": result.percent,
                "liquidity": format_amount(result.gross.provided_minor, day.decimals),
                "gross": metrics_to_json(result.gross),
                "netting": metrics_to_json(result.netting),
            }
            for result in results
        ],
    }


def format_settled_share(measures: RunMetrics) -> str:
    """Format the settled value as a percentage, rounded down so that only all of it is 100 %."""
    return f"{measures.settled_minor * 1_000 // max(1, measures.value_minor) / 10:.1f} %"


def _format_money(amount_minor: int, day: PaymentDay) -> str:
    return f"{Decimal(format_amount(amount_minor, day.decimals)):,}"


def _format_delay(seconds: float) -> str:
    minutes, remainder_s = divmod(round(seconds), 60)
    return f"{minutes} min {remainder_s:02} s"
