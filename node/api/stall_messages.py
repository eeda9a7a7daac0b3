"""Describes what a stalled node is waiting for, such as "a connection to one of bank-c, bank-d".

This module only formats text. The diagnosis comes from `consensus.stall_status`.
"""

from collections.abc import Mapping
from typing import Final

from tallystick.consensus.stall_status import Phase, WaitStatus, format_count

_TEMPLATES: Final[dict[Phase, tuple[str, str]]] = {
    Phase.PROPOSAL: ("a proposal from {whom}", "a proposal from {whom}"),
    Phase.OWN_BLOCK: ("the block that {whom} is building", "the block that {whom} is building"),
    Phase.JUDGEMENT: (
        "{whom} to validate the proposed block",
        "{whom} to validate the proposed block",
    ),
    Phase.PREPARES: ("a prepare vote from {whom}", "prepare votes from {whom}"),
    Phase.COMMITS: ("a commit vote from {whom}", "commit votes from {whom}"),
    Phase.VIEW_CHANGES: ("a view-change message from {whom}", "view-change messages from {whom}"),
    Phase.NEW_VIEW: ("the new-view message from {whom}", "the new-view message from {whom}"),
    Phase.TIP: ("the view's latest block from {whom}", "the view's latest block from {whom}"),
    Phase.APPEND_ACKS: (
        "an append acknowledgement from {whom}",
        "append acknowledgements from {whom}",
    ),
    Phase.COUNTERSIGNATURES: ("a countersignature from {whom}", "countersignatures from {whom}"),
    Phase.ELECTION_VOTES: ("an election vote from {whom}", "election votes from {whom}"),
    Phase.LEADER: ("{whom} to become the leader", "{whom} to become the leader"),
    Phase.CONNECTIONS: ("a connection to {whom}", "connections to {whom}"),
    Phase.ROLLBACK_CHECK: (
        "a response from {whom} about what this node's key has signed",
        "responses from {whom} about what this node's key has signed",
    ),
    Phase.CATCH_UP: ("final blocks from {whom}", "final blocks from {whom}"),
    Phase.BODIES: ("transaction bodies from {whom}", "transaction bodies from {whom}"),
    Phase.BLOCKS: ("block data from {whom}", "block data from {whom}"),
    Phase.CLOCK: (
        "the proposed block's time, which is ahead of this node's clock",
        "the proposed block's time, which is ahead of this node's clock",
    ),
    Phase.DISK: ("the disk of {whom}", "the disk of {whom}"),
}
"""Singular and plural message templates for each phase. Other phases use `WaitStatus.unblocks`."""


def describe_wait(waiting: WaitStatus, names: Mapping[int, str]) -> str:
    """Describe what the node is waiting for. `names` maps validator ids to names; a validator
    without a name is shown by id.
    """
    templates = _TEMPLATES.get(waiting.phase)
    if templates is None:
        return waiting.unblocks
    is_singular = min(waiting.needed, len(waiting.awaited)) <= 1
    return templates[0 if is_singular else 1].format(whom=_format_validators(waiting, names))


def _format_validators(waiting: WaitStatus, names: Mapping[int, str]) -> str:
    """Format the awaited validators, such as "bank-c and bank-d" or "two of bank-b, bank-c,
    bank-d".
    """
    labels = [names.get(node, f"validator {node}") for node in waiting.awaited]
    if not labels:
        return "any validator"
    if 0 < waiting.needed < len(labels):
        return f"{format_count(waiting.needed)} of {', '.join(labels)}"
    *others, last = labels
    return f"{', '.join(others)} and {last}" if others else last
