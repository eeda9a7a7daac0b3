"""Lays out the money flow diagram: one band per counterparty, as thick as its total.

The bands are SVG and stretch to any width. Their labels are HTML rows of the same height, so they
stay readable on a phone.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.services.compliance.cases.views import AssetFlow, Counterparty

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
    height = ROW_PX * max(1, len(flow.received), len(flow.sent))
    totals = [counterparty.total_minor for counterparty in (*flow.received, *flow.sent)]
    largest_total = max(totals, default=0) or 1

    def band_width(counterparty: Counterparty) -> float:
        return max(BAND_PX_MIN, BAND_PX_MAX * counterparty.total_minor / largest_total)

    received_widths = [band_width(counterparty) for counterparty in flow.received]
    sent_widths = [band_width(counterparty) for counterparty in flow.sent]
    bands = (
        *_iter_flow_bands(flow.received, received_widths, height, is_received=True),
        *_iter_flow_bands(flow.sent, sent_widths, height, is_received=False),
    )
    padding_px = 12
    customer_height = max(sum(received_widths), sum(sent_widths)) + padding_px
    return FlowDiagram(
        height, round((height - customer_height) / 2, 1), round(customer_height, 1), bands
    )


def _iter_flow_bands(
    side: Sequence[Counterparty], widths: Sequence[float], height: int, *, is_received: bool
) -> Iterator[Band]:
    """Yield a curved SVG band from each counterparty's row to the customer's box."""
    left_edge, right_edge = _CUSTOMER_EDGES
    outer_x, inner_x = (0, left_edge) if is_received else (WIDTH, right_edge)
    bend_x = (outer_x + inner_x) // 2
    first_row_y = (height - ROW_PX * len(side)) / 2
    inner_y = (height - sum(widths)) / 2
    for row, (counterparty, width) in enumerate(zip(side, widths, strict=True)):
        outer_y = first_row_y + ROW_PX * (row + 0.5) - width / 2
        path = (
            f"M{outer_x} {outer_y:.1f}"
            f"C{bend_x} {outer_y:.1f} {bend_x} {inner_y:.1f} {inner_x} {inner_y:.1f}"
            f"v{width:.1f}C{bend_x} {inner_y + width:.1f} {bend_x} {outer_y + width:.1f} "
            f"{outer_x} {outer_y + width:.1f}z"
        )
        yield Band(path, is_received, counterparty.has_alert)
        inner_y += width
