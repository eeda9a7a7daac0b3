"""The cap on a balance, which is checked when money comes in.

Reserved funds count, or an owner could make room with a pending payment and cancel it later. A
payment between two accounts of one customer does not change the customer's balance.
"""

from typing import Final

from tallystick.contracts.aml.measures.definition import NO_HOLD, Attempt, Inputs, Measure
from tallystick.network.proofs.aml_findings import Unit
from tallystick.network.wire.transactions.controls import LimitRow


def _observe_balance(inputs: Inputs, row: LimitRow, _for_network: bool, attempt: Attempt) -> int:
    held_minor, is_internal = inputs.holdings(row, attempt)
    return held_minor if is_internal else held_minor + attempt.amount_minor


BALANCE: Final = Measure(
    5, "balance", "balance", Unit.MINOR, _observe_balance, incoming=True, actions=NO_HOLD
)
