"""The ledger's state transition function: pure, integer-only and defined for every valid block.

Start reading at `tallystick.contracts.state_machine`. `DESIGN.md` gives an overview.
"""

from tallystick.contracts.deadlines import (
    find_deadline_error,
    get_valid_deadline_range,
    id_reservation_ms,
    id_reuse_cutoff_ms,
    is_past_settle_by,
)
from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.genesis_state import build_genesis_state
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
    "build_genesis_state",
    "check_block",
    "execute_block",
    "find_deadline_error",
    "get_valid_deadline_range",
    "id_reservation_ms",
    "id_reuse_cutoff_ms",
    "is_past_settle_by",
    "participant_key",
    "work_of",
]
