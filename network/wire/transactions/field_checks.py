"""Stateless consistency checks between the fields of a transaction.

A transaction that fails is refused before ordering, with BAD_FIELD and the message from
`field_fault`. This module does not check curve points
(`tallystick.network.wire.keys.check_spend_key`), deadlines or anything that depends on state.
"""

from itertools import pairwise
from typing import TypeAlias

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import CheckpointKey
from tallystick.network.wire.text_checks import has_recent_unicode, is_code, is_name
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Appoint,
    Attest,
    Change,
    ChangeMembers,
    ChangePolicy,
    Decide,
    ExtendDay,
    Instruction,
    Issue,
    LinkCustomer,
    ManageQueue,
    OpenAccount,
    Payment,
    RaiseLevel,
    Redeem,
    ReplaceKeys,
    ReplaceSeed,
    Resolve,
    Restrict,
    Seize,
    SetCalendar,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.controls import controls_fault
from tallystick.network.wire.transactions.instructions import instruction_fault
from tallystick.network.wire.transactions.queues import queues_fault

_OfAnAsset: TypeAlias = Transfer | Payment | Issue | Decide | Resolve | Redeem
"""A constant, so that `isinstance` does not rebuild the union for every payment."""


def keys_fault(keys: tuple[bytes, ...], threshold: int) -> str | None:
    """Return an error message if an account's 33-byte keys or threshold are invalid, else None."""
    if any(left >= right for left, right in pairwise(keys)):
        return "keys must be sorted in ascending order, each key once"
    if threshold > len(keys):
        return f"threshold {threshold} exceeds the number of keys, {len(keys)}"
    return None


def members_fault(change: ChangeMembers) -> str | None:
    """Return an error message if the fields of a validator set change are invalid, else None."""
    joining, spares = [entry.id for entry in change.joining], [each.id for each in change.spares]
    if not (change.leaving or joining or spares):
        return "nobody leaves or joins, and no spare is approved"
    for ids in (change.leaving, joining, spares):
        if any(left >= right for left, right in pairwise(ids)):
            return "ids must ascend, each once"
    if len({*change.leaving, *joining, *spares}) < len(change.leaving) + len(joining) + len(spares):
        return "an id stands in two lists"
    for entry in change.joining:
        if not is_name(entry.name):
            return f"the name of member {entry.id} has characters that do not show"
    if max([*joining, *spares], default=0) > bounds.MEMBER_ID_MAX:
        return f"a member's id is at most {bounds.MEMBER_ID_MAX}"
    return _checkpoint_keys_fault(change.checkpoint_keys, joining)


def _appointment_fault(appointment: Appoint) -> str | None:
    assets = [each.asset for each in appointment.two_above]
    if any(left >= right for left, right in pairwise(appointment.deciders)):
        return "deciders must be unique and sorted in ascending order"
    if any(left >= right for left, right in pairwise(assets)):
        return "two_above must be sorted by asset, with no duplicates"
    return None


def recent_unicode_name_fault(transaction: Transaction) -> str | None:
    """Return an error message if a joining validator's name needs Unicode newer than 14.0, else
    None.

    Validators on release 0.1.0 with Python 3.11 halt at a block with such a name. Nodes apply this
    check only to client submissions; blocks are validated with `members_fault` alone.
    """
    if type(transaction) is not ChangeMembers:
        return None
    for entry in transaction.joining:
        if has_recent_unicode(entry.name):
            return (
                f"the name of validator {entry.id} contains characters that are newer than Unicode "
                "14.0"
            )
    return None


def _checkpoint_keys_fault(keys: tuple[CheckpointKey, ...], joining: list[NodeId]) -> str | None:
    if keys and [each.member for each in keys] != joining:
        return "there must be exactly one checkpoint key per joining validator, in the same order"
    return None


def _change_fault(change: Change | ChangePolicy) -> str | None:
    lists: tuple[tuple[str, list[tuple[int | str | bytes, ...]]], ...] = (
        ("limits", [(each.rule, each.asset, each.tier) for each in change.limits]),
        ("tiers", [(each.holder,) for each in change.tiers]),
        ("assets", [(each.code,) for each in change.assets]),
        ("roles", [(each.role,) for each in change.roles]),
    )
    for name, keys in lists:
        if any(left >= right for left, right in pairwise(keys)):
            return f"{name} must be unique and sorted in ascending order"
    for role in change.roles:
        if role.role == "successor" and role.after_ms < bounds.SILENCE_MS_MIN:
            return "a successor's waiting period (after_ms) must be at least one day"
        if role.role != "successor" and role.after_ms:
            return f"after_ms applies only to the successor role, not to {role.role}"
    return None


def field_fault(transaction: Transaction) -> str | None:
    """Return a message for the first inconsistency in a transaction's fields, or None if valid."""
    if isinstance(transaction, _OfAnAsset):
        # Needed only for directly constructed structs; decoding checks the full pattern.
        return (
            None
            if is_code(transaction.asset)
            else "the asset code must contain only capital letters and digits"
        )
    if isinstance(transaction, OpenAccount | ReplaceKeys):
        return keys_fault(transaction.keys, transaction.threshold)
    # The contract checks validator keys after it authorizes the sender. Checking them here would
    # let any sender consume 100 ms with 8 kB.
    if isinstance(transaction, ActivateSpare):
        return _checkpoint_keys_fault(transaction.checkpoint_keys, [transaction.spare])
    if isinstance(transaction, RaiseLevel):
        members = [each.member for each in transaction.ready]
        ascend = all(left < right for left, right in pairwise(members))
        return (
            None
            if ascend
            else "readiness statements must be sorted by validator id, with no duplicates"
        )
    if isinstance(transaction, Change):
        return _change_fault(transaction)
    if isinstance(transaction, ChangePolicy):
        return _change_fault(transaction) or controls_fault(transaction)
    if isinstance(transaction, LinkCustomer | Restrict | Seize):
        return controls_fault(transaction)
    if isinstance(transaction, Instruction):
        return instruction_fault(transaction)
    if isinstance(transaction, ManageQueue | SetCalendar | ExtendDay):
        return queues_fault(transaction)
    if isinstance(transaction, Appoint):
        return _appointment_fault(transaction)
    if isinstance(transaction, Attest | ReplaceSeed):
        return None
    return members_fault(transaction)
