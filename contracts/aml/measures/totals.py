"""Measures of the amount and number of payments that were sent or received in a period."""

from typing import Final

from tallystick.contracts.aml.measures.definition import (
    ANY_ACTION,
    NO_HOLD,
    ROLLING,
    Attempt,
    Inputs,
    Measure,
)
from tallystick.network.proofs.aml_findings import Unit
from tallystick.network.proofs.control_records import Flow
from tallystick.network.wire.transactions.controls import LimitRow, Period


def _observe_amount(_inputs: Inputs, _row: LimitRow, _for_network: bool, attempt: Attempt) -> int:
    return attempt.amount_minor


def _observe_count(_inputs: Inputs, _row: LimitRow, _for_network: bool, attempt: Attempt) -> int:
    return attempt.legs


def _build_total_measure(number: int, flow: Flow, unit: Unit) -> Measure:
    is_incoming = flow is Flow.RECEIVED
    is_count = unit is Unit.COUNT
    direction = "received" if is_incoming else "sent"
    return Measure(
        number=number,
        name=f"{direction}_count" if is_count else f"{direction}_amount",
        noun=f"number of payments {direction}" if is_count else f"amount {direction}",
        unit=unit,
        observe=_observe_count if is_count else _observe_amount,
        incoming=is_incoming,
        flow=flow,
        periods=ROLLING if is_count else (Period.PAYMENT, *ROLLING),
        actions=NO_HOLD if is_incoming else ANY_ACTION,
    )


SENT_AMOUNT: Final = _build_total_measure(1, Flow.SENT, Unit.MINOR)
SENT_COUNT: Final = _build_total_measure(2, Flow.SENT, Unit.COUNT)
RECEIVED_AMOUNT: Final = _build_total_measure(3, Flow.RECEIVED, Unit.MINOR)
RECEIVED_COUNT: Final = _build_total_measure(4, Flow.RECEIVED, Unit.COUNT)
