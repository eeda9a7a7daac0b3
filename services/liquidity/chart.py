"""Draws the liquidity that a day needs against the resulting delay, as a self-contained SVG."""

import math
from collections.abc import Iterator, Sequence
from html import escape
from typing import Final, NamedTuple

from tallystick.services.liquidity.payment_day import PaymentDay
from tallystick.services.liquidity.report import format_settled_share
from tallystick.services.liquidity.simulation import LevelResult, RunMetrics

WIDTH, HEIGHT = 900, 540
LEFT = 80
RIGHT = 860
TOP = 120
BOTTOM = 470

TEXT_COLOUR, MUTED_COLOUR, GRID_COLOUR = "#1d2733", "#5b6673", "#d8dde3"
GROSS_COLOUR, NETTING_COLOUR = "#b45309", "#1d5fa8"
_SUFFIXES: Final = ((10**12, " tn"), (10**9, " bn"), (10**6, " m"), (10**3, " k"))


class _Axis(NamedTuple):
    """A linear scale between two pixel positions."""

    ticks: list[float]
    begin: int
    end: int

    @classmethod
    def from_range(cls, low: float, high: float, begin: int, end: int) -> "_Axis":
        """Return an axis with round ticks. It starts at zero only if the data does not vary."""
        low, high = (low, high) if low < high else (0, high or 1.0)
        unit = 10.0 ** math.floor(math.log10((high - low) / 8))
        step = next(
            unit * size for size in (1, 2, 5, 10) if unit * size * 8 >= (high - low) * 0.999
        )
        multiples = range(math.floor(low / step), math.ceil(high / step) + 1)
        return cls([step * multiple for multiple in multiples], begin, end)

    def to_pixel(self, value: float) -> float:
        fraction = (value - self.ticks[0]) / (self.ticks[-1] - self.ticks[0])
        return round(self.begin + (self.end - self.begin) * fraction, 1)


def render_chart(day: PaymentDay, results: Sequence[LevelResult], summary: str) -> str:
    """Return the chart. A hollow point is a run that left payments unsettled."""
    gross = [result.gross for result in results]
    netting = [result.netting for result in results]
    unit = 10**day.decimals
    liquidity = [run.provided_minor / unit for run in gross]
    x_axis = _Axis.from_range(min(liquidity), max(liquidity), LEFT, RIGHT)
    y_axis = _Axis.from_range(0, max(run.delay_s for run in gross + netting) / 60, BOTTOM, TOP)
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img" '
            'font-family="system-ui, sans-serif" font-size="13">'
        ),
        "<title>Liquidity against delay</title>",
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        _render_text(
            LEFT, 36, "Liquidity against delay", TEXT_COLOUR, 'font-size="20" font-weight="600"'
        ),
        _render_text(LEFT, 58, summary, MUTED_COLOUR),
        _render_text(LEFT, TOP - 14, "Mean delay in minutes, weighted by value", MUTED_COLOUR),
        _render_text(
            RIGHT, HEIGHT - 22, f"Opening liquidity {day.asset}", MUTED_COLOUR, 'text-anchor="end"'
        ),
        _render_text(
            LEFT, HEIGHT - 22, "Hollow points leave payments unsettled at the close.", MUTED_COLOUR
        ),
    ]
    parts += _render_ticks(x_axis, y_axis)
    series = (
        ("Gross settlement", GROSS_COLOUR, gross, RIGHT - 310, "7 4"),
        ("Queue and netting", NETTING_COLOUR, netting, RIGHT - 150, "none"),
    )
    for name, colour, runs, legend_x, dash in series:
        stroke = f'stroke="{colour}" stroke-width="2.5" stroke-dasharray="{dash}" fill="none"'
        points = [
            (x_axis.to_pixel(run.provided_minor / unit), y_axis.to_pixel(run.delay_s / 60))
            for run in runs
        ]
        parts.append(f'<path d="M{legend_x} {TOP - 18}h26" {stroke}/>')
        parts.append(_render_text(legend_x + 32, TOP - 14, name, TEXT_COLOUR))
        coordinates = " ".join(f"{x},{y}" for x, y in points)
        parts.append(f'<polyline points="{coordinates}" {stroke}/>')
        parts += _render_markers(points, runs, colour)
    return "\n".join((*parts, "</svg>\n"))


def _render_ticks(x_axis: _Axis, y_axis: _Axis) -> Iterator[str]:
    """Yield the horizontal grid lines and the tick labels of both axes."""
    for tick in y_axis.ticks:
        y = y_axis.to_pixel(tick)
        label = _abbreviate_number(tick)
        yield f'<path d="M{LEFT} {y}H{RIGHT}" stroke="{GRID_COLOUR}"/>'
        yield _render_text(LEFT - 10, y + 4, label, MUTED_COLOUR, 'text-anchor="end"')
    for tick in x_axis.ticks:
        x = x_axis.to_pixel(tick)
        label = _abbreviate_number(tick)
        yield _render_text(x, BOTTOM + 22, label, MUTED_COLOUR, 'text-anchor="middle"')


def _render_markers(
    points: Sequence[tuple[float, float]], runs: Sequence[RunMetrics], colour: str
) -> Iterator[str]:
    for (x, y), run in zip(points, runs, strict=True):
        fill = "white" if run.unsettled_payments else colour
        share = f"{format_settled_share(run)} settled"
        yield (
            f'<circle cx="{x}" cy="{y}" r="5" fill="{fill}" stroke="{colour}" stroke-width="2">'
            f"<title>{run.delay_s / 60:.1f} min, {share}</title></circle>"
        )
        if run.unsettled_payments:
            yield _render_text(x + 10, y - 7, share, colour)


def _render_text(x: float, y: float, text: str, colour: str, style: str = "") -> str:
    printable = "".join(char if char.isprintable() else " " for char in text)
    return f'<text x="{x}" y="{y}" fill="{colour}" {style}>{escape(printable)}</text>'


def _abbreviate_number(value: float) -> str:
    scale, suffix = next((entry for entry in _SUFFIXES if value >= entry[0]), (1, ""))
    return f"{value / scale:.10g}{suffix}"
