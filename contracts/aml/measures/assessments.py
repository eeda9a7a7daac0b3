"""Measures whose value a service attests to before the payment is ordered.

Names, models and monitoring thresholds stay off the ledger. `LimitRow.if_missing` says what happens
if the service did not answer.
"""

from functools import partial
from typing import Final

from tallystick.contracts.aml.measures.definition import NO_HOLD, Attempt, Inputs, Measure
from tallystick.network.proofs.aml_findings import Unit
from tallystick.network.proofs.governance_records import SCORE_MAX
from tallystick.network.wire.transactions.controls import LimitRow


def _observe_attested_value(
    field: str, inputs: Inputs, _row: LimitRow, for_network: bool, attempt: Attempt
) -> int | None:
    value: int | None = getattr(inputs.assessment(attempt.digest, for_network), field)
    return None if value is None else min(int(value), SCORE_MAX)


FRAUD_SCORE: Final = Measure(
    number=6,
    name="fraud_score",
    noun="fraud score",
    unit=Unit.BASIS_POINTS,
    observe=partial(_observe_attested_value, "score"),
    threshold_max=SCORE_MAX,
    trips_at_threshold=True,
    attested=True,
)
SCREENING: Final = Measure(
    number=7,
    name="screening",
    noun="sanctions screening hit",
    unit=Unit.COUNT,
    observe=partial(_observe_attested_value, "screening_hit"),
    actions=NO_HOLD,  # a payer could cancel a hold and keep the money
    threshold_max=0,
    attested=True,
    blocks_amount=True,
)
MONITORING: Final = Measure(
    number=8,
    name="monitoring",
    noun="monitoring rule match",
    unit=Unit.COUNT,
    observe=partial(_observe_attested_value, "monitoring_hold"),
    threshold_max=0,
    attested=True,
)
