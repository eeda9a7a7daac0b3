"""Lays out the money flow diagram: one band per counterparty, as thick as its total.

The bands are SVG and stretch to any width. Their labels are HTML rows of the same height, so they
stay readable on a phone.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.services.books.compliance.cases.views import AssetFlow, Counterparty

ROW_PX: Final = 60
"""The height of a label. It must equal the height of `.flow li` in cases.css."""
BAND_PX_MAX: Final = 40
BAND_PX_MIN: Final = 2
WIDTH: Final = 200
_CUSTOMER_EDGES: Final = (97, 103)


@dataclass(frozen=True, slots=True)
class Band:
    """The outline of one counterparty's payments, as SVG path data."""

    path: str
    is_received: bool
    has_alert: bool


@dataclass(frozen=True, slots=True)
class FlowDiagram:
    """A diagram with payers on the left, the customer in the middle and payees on the right."""

    height: int
    customer_top: float
    customer_height: float
    bands: tuple[Band, ...]


def build_flow_diagram(flow: AssetFlow) -> FlowDiagram:
    """Lay out one asset's flow. Both sides use the same scale."""
    sides = flow.received, flow.sent
    height = ROW_PX * max(1, *map(len, sides))
    largest = (
        max((counterparty.total_minor for side in sides for counterparty in side), default=0) or 1
    )
    widths = [
        [
            max(BAND_PX_MIN, BAND_PX_MAX * counterparty.total_minor / largest)
            for counterparty in side
        ]
        for side in sides
    ]
    bands = (
        *_build_bands(flow.received, widths[0], height, is_received=True),
        *_build_bands(flow.sent, widths[1], height, is_received=False),
    )
    customer_height = max(map(sum, widths)) + 12
    return FlowDiagram(
        height, round((height - customer_height) / 2, 1), round(customer_height, 1), bands
    )


def _build_bands(
    side: Sequence[Counterparty], widths: Sequence[float], height: int, *, is_received: bool
) -> Iterator[Band]:
    outer, inner = (0, _CUSTOMER_EDGES[0]) if is_received else (WIDTH, _CUSTOMER_EDGES[1])
    bend = (outer + inner) // 2
    first_row = (height - ROW_PX * len(side)) / 2
    end = (height - sum(widths)) / 2
    for row, (counterparty, width) in enumerate(zip(side, widths, strict=True)):
        start = first_row + ROW_PX * (row + 0.5) - width / 2
        path = (
            f"M{outer} {start:.1f}C{bend} {start:.1f} {bend} {end:.1f} {inner} {end:.1f}"
            f"v{width:.1f}C{bend} {end + width:.1f} {bend} {start + width:.1f} "
            f"{outer} {start + width:.1f}z"
        )
        yield Band(path, is_received, counterparty.has_alert)
        end += width
