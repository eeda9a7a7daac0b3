"""Draws the liquidity that a day needs against the resulting delay, as a self-contained SVG."""

import math
from collections.abc import Iterator, Sequence
from html import escape
from typing import Final, NamedTuple

from tallystick.cli.liquidity.payment_day import PaymentDay
from tallystick.cli.liquidity.report import settled_share
from tallystick.cli.liquidity.simulation import LevelResult, Measures

WIDTH, HEIGHT = 900, 540
LEFT, RIGHT, TOP, BOTTOM = 80, 860, 120, 470

INK, SOFT, LINE = "#1d2733", "#5b6673", "#d8dde3"
GROSS, NETTING = "#b45309", "#1d5fa8"
_SUFFIXES: Final = ((10**12, " tn"), (10**9, " bn"), (10**6, " m"), (10**3, " k"))


class _Axis(NamedTuple):
    """A linear scale between two pixel positions."""

    ticks: list[float]
    begin: int
    end: int

    @classmethod
    def covering(cls, least: float, most: float, begin: int, end: int) -> "_Axis":
        """Return an axis with round ticks. It starts at zero only if the data does not vary."""
        least, most = (least, most) if least < most else (0, most or 1.0)
        unit = 10.0 ** math.floor(math.log10((most - least) / 8))
        step = next(
            unit * size for size in (1, 2, 5, 10) if unit * size * 8 >= (most - least) * 0.999
        )
        numbers = range(math.floor(least / step), math.ceil(most / step) + 1)
        return cls([step * number for number in numbers], begin, end)

    def at(self, value: float) -> float:
        share = (value - self.ticks[0]) / (self.ticks[-1] - self.ticks[0])
        return round(self.begin + (self.end - self.begin) * share, 1)


def chart_of(day: PaymentDay, results: Sequence[LevelResult], summary: str) -> str:
    """Return the chart. A hollow point is a run that left payments unsettled."""
    gross, netting = [each.gross for each in results], [each.netting for each in results]
    unit = 10**day.decimals
    liquidity = [run.provided_minor / unit for run in gross]
    x = _Axis.covering(min(liquidity), max(liquidity), LEFT, RIGHT)
    y = _Axis.covering(0, max(run.delay_s for run in gross + netting) / 60, BOTTOM, TOP)
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img" '
            'font-family="system-ui, sans-serif" font-size="13">'
        ),
        "<title>Liquidity against delay</title>",
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        _text(LEFT, 36, "Liquidity against delay", INK, 'font-size="20" font-weight="600"'),
        _text(LEFT, 58, summary, SOFT),
        _text(LEFT, TOP - 14, "Mean delay in minutes, weighted by value", SOFT),
        _text(RIGHT, HEIGHT - 22, f"Opening liquidity {day.asset}", SOFT, 'text-anchor="end"'),
        _text(LEFT, HEIGHT - 22, "Hollow points leave payments unsettled at the close.", SOFT),
    ]
    for tick in y.ticks:
        parts.append(f'<path d="M{LEFT} {y.at(tick)}H{RIGHT}" stroke="{LINE}"/>')
        parts.append(_text(LEFT - 10, y.at(tick) + 4, _short(tick), SOFT, 'text-anchor="end"'))
    parts += [
        _text(x.at(it), BOTTOM + 22, _short(it), SOFT, 'text-anchor="middle"') for it in x.ticks
    ]
    for name, colour, runs, left, dash in (
        ("Gross settlement", GROSS, gross, RIGHT - 310, "7 4"),
        ("Queue and netting", NETTING, netting, RIGHT - 150, "none"),
    ):
        pen = f'stroke="{colour}" stroke-width="2.5" stroke-dasharray="{dash}" fill="none"'
        points = [(x.at(run.provided_minor / unit), y.at(run.delay_s / 60)) for run in runs]
        parts.append(f'<path d="M{left} {TOP - 18}h26" {pen}/>')
        parts.append(_text(left + 32, TOP - 14, name, INK))
        parts.append(f'<polyline points="{" ".join(f"{a},{b}" for a, b in points)}" {pen}/>')
        parts += _markers(points, runs, colour)
    return "\n".join((*parts, "</svg>\n"))


def _markers(
    points: Sequence[tuple[float, float]], runs: Sequence[Measures], colour: str
) -> Iterator[str]:
    for (left, top), run in zip(points, runs, strict=True):
        fill, share = "white" if run.unsettled_payments else colour, f"{settled_share(run)} settled"
        yield (
            f'<circle cx="{left}" cy="{top}" r="5" fill="{fill}" stroke="{colour}" stroke-width="2">'
            f"<title>{run.delay_s / 60:.1f} min, {share}</title></circle>"
        )
        if run.unsettled_payments:
            yield _text(left + 10, top - 7, share, colour)


def _text(left: float, top: float, text: str, colour: str, style: str = "") -> str:
    printable = "".join(each if each.isprintable() else " " for each in text)
    return f'<text x="{left}" y="{top}" fill="{colour}" {style}>{escape(printable)}</text>'


def _short(value: float) -> str:
    scale, suffix = next((each for each in _SUFFIXES if value >= each[0]), (1, ""))
    return f"{value / scale:.10g}{suffix}"
