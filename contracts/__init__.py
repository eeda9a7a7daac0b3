"""The ledger's state transition function: pure, integer-only and defined for every valid block.

Start reading at `tallystick.contracts.state_machine`. `DESIGN.md` gives an overview.
"""

from tallystick.contracts.deadlines import (
    deadline_error,
    id_reserved_ms,
    orderable_until,
    reserved_since_ms,
    settle_by_passed,
)
from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.genesis_state import first_state
from tallystick.contracts.state import (
    Account,
    BlockInput,
    BlockResult,
    CheckedTransaction,
    StateReader,
    account_key,
    asset_key,
    participant_key,
)
from tallystick.contracts.state_machine import check_block, execute_block

__all__ = [
    "Account",
    "BlockInput",
    "BlockResult",
    "CheckedTransaction",
    "StateReader",
    "account_key",
    "asset_key",
    "check_block",
    "deadline_error",
    "execute_block",
    "first_state",
    "id_reserved_ms",
    "orderable_until",
    "participant_key",
    "reserved_since_ms",
    "settle_by_passed",
    "work_of",
]
