"""Lets a simulated network start at any protocol level, without a block for each upgrade.

A real network starts at level 1. Nodes, repairs and checkers all derive its initial state from the
genesis document alone, so a simulated network states its first level there, in its name. Importing
this module makes `Ledger` honour such a name. Other networks are not affected.
"""

import re

from tallystick.common.errors import require_present
from tallystick.contracts.genesis_state import build_genesis_state
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, BlockResult
from tallystick.contracts.upgrade import build_upgrade_records
from tallystick.network.proofs.control_records import CONTROLS_FROM, CONTROLS_FROM_KEY, ControlsFrom
from tallystick.network.wire.genesis import Genesis
from tallystick.node.core.ledger import ledger


def build_network_name(seed: int, level: int) -> str:
    """Return the name of a network that starts at `level`."""
    return f"sim {seed}" if level == 1 else f"sim {seed} at level {level}"


def build_state_at_level(level: int, genesis: Genesis) -> BlockResult:
    """Return the genesis state with the records that the upgrades to `level` would write."""
    state = build_genesis_state(genesis)
    if level > 1:
        members = MEMBERSHIP.decode(require_present(state.records[MEMBERS_KEY], "members"))
        state.records.update(build_upgrade_records(LEVELS[level], members))
    if LEVELS[level].controls:
        state.records[CONTROLS_FROM_KEY] = CONTROLS_FROM.encode(ControlsFrom(1, 1))
    return state


def _build_state_at_named_level(genesis: Genesis) -> BlockResult:
    match = re.fullmatch(r"sim \d+ at level (\d+)", genesis.name)
    return build_state_at_level(int(match[1]) if match else 1, genesis)


ledger.build_genesis_state = _build_state_at_named_level
