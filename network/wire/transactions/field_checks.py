"""Stateless consistency checks between the fields of a transaction.

A transaction that fails is refused before ordering, with BAD_FIELD and the message from
`find_field_error`. This module does not check curve points
(`tallystick.network.wire.keys.is_valid_spend_key`), deadlines or anything that depends on state.
"""

from itertools import pairwise
from typing import TypeAlias

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import CheckpointKey
from tallystick.network.wire.text_checks import has_recent_unicode, is_valid_code, is_valid_name
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Appoint,
    Attest,
    Change,
    ChangeAsset,
    ChangeBank,
    ChangeMembers,
    ChangePolicy,
    Decide,
    ExtendDay,
    Instruction,
    Issue,
    LiftEpochLimit,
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
    SetSigningLimits,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.banks import find_bank_change_error
from tallystick.network.wire.transactions.controls import find_controls_error
from tallystick.network.wire.transactions.instructions import find_instruction_error
from tallystick.network.wire.transactions.queues import find_queue_transaction_error
from tallystick.network.wire.transactions.signing_limits import find_signing_limits_error

_AssetTransaction: TypeAlias = Transfer | Payment | Issue | Decide | Resolve | Redeem | ChangeAsset
"""A constant, so that `isinstance` does not rebuild the union for every payment."""


def find_keys_error(keys: tuple[bytes, ...], threshold: int) -> str | None:
    """Return an error message if an account's 33-byte keys or threshold are invalid, else None."""
    if any(left >= right for left, right in pairwise(keys)):
        return "keys must be sorted in ascending order, each key once"
    if threshold > len(keys):
        return f"threshold {threshold} exceeds the number of keys, {len(keys)}"
    return None


def find_member_change_error(change: ChangeMembers) -> str | None:
    """Return an error message if the fields of a validator set change are invalid, else None."""
    joining_ids = [entry.id for entry in change.joining]
    spare_ids = [spare.id for spare in change.spares]
    if not (change.leaving or joining_ids or spare_ids):
        return "nobody leaves or joins, and no spare is approved"
    for ids in (change.leaving, joining_ids, spare_ids):
        if any(left >= right for left, right in pairwise(ids)):
            return "ids must ascend, each once"
    all_ids = [*change.leaving, *joining_ids, *spare_ids]
    if len(set(all_ids)) < len(all_ids):
        return "an id stands in two lists"
    for entry in change.joining:
        if not is_valid_name(entry.name):
            return f"the name of member {entry.id} has characters that do not show"
    if max([*joining_ids, *spare_ids], default=0) > bounds.MEMBER_ID_MAX:
        return f"a member's id is at most {bounds.MEMBER_ID_MAX}"
    return _find_checkpoint_keys_error(change.checkpoint_keys, joining_ids)


def _find_appointment_error(appointment: Appoint) -> str | None:
    assets = [threshold.asset for threshold in appointment.two_above]
    if any(left >= right for left, right in pairwise(appointment.deciders)):
        return "deciders must be unique and sorted in ascending order"
    if any(left >= right for left, right in pairwise(assets)):
        return "two_above must be sorted by asset, with no duplicates"
    return None


def find_recent_unicode_error(transaction: Transaction) -> str | None:
    """Return an error message if a joining validator's name needs Unicode newer than 14.0, else
    None.

    Validators on release 0.1.0 with Python 3.11 halt at a block with such a name. Nodes apply this
    check only to client submissions; blocks are validated with `find_member_change_error` alone.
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


def _find_checkpoint_keys_error(
    keys: tuple[CheckpointKey, ...], joining: list[NodeId]
) -> str | None:
    if keys and [entry.member for entry in keys] != joining:
        return "there must be exactly one checkpoint key per joining validator, in the same order"
    return None


def _find_change_error(change: Change | ChangePolicy) -> str | None:
    sort_keys: tuple[tuple[str, list[tuple[int | str | bytes, ...]]], ...] = (
        ("limits", [(limit.rule, limit.asset, limit.tier) for limit in change.limits]),
        ("tiers", [(tier.holder,) for tier in change.tiers]),
        ("assets", [(asset.code,) for asset in change.assets]),
        ("roles", [(role.role,) for role in change.roles]),
    )
    for name, keys in sort_keys:
        if any(left >= right for left, right in pairwise(keys)):
            return f"{name} must be unique and sorted in ascending order"
    for role in change.roles:
        if role.role == "successor" and role.after_ms < bounds.SILENCE_MS_MIN:
            return "a successor's waiting period (after_ms) must be at least one day"
        if role.role != "successor" and role.after_ms:
            return f"after_ms applies only to the successor role, not to {role.role}"
    return None


def find_field_error(transaction: Transaction) -> str | None:
    """Return a message for the first inconsistency in a transaction's fields, or None if valid."""
    if isinstance(transaction, _AssetTransaction):
        # Needed only for directly constructed structs; decoding checks the full pattern.
        if not is_valid_code(transaction.asset):
            return "the asset code must contain only capital letters and digits"
        return None
    if isinstance(transaction, OpenAccount | ReplaceKeys):
        return find_keys_error(transaction.keys, transaction.threshold)
    # The contract checks validator keys after it authorizes the sender. Checking them here would
    # let any sender consume 100 ms with 8 kB.
    if isinstance(transaction, ActivateSpare):
        return _find_checkpoint_keys_error(transaction.checkpoint_keys, [transaction.spare])
    if isinstance(transaction, RaiseLevel):
        member_ids = [statement.member for statement in transaction.ready]
        is_sorted = all(left < right for left, right in pairwise(member_ids))
        if not is_sorted:
            return "readiness statements must be sorted by validator id, with no duplicates"
        return None
    if isinstance(transaction, Change):
        return _find_change_error(transaction)
    if isinstance(transaction, ChangePolicy):
        return _find_change_error(transaction) or find_controls_error(transaction)
    if isinstance(transaction, LinkCustomer | Restrict | Seize):
        return find_controls_error(transaction)
    if isinstance(transaction, Instruction):
        return find_instruction_error(transaction)
    if isinstance(transaction, ManageQueue | SetCalendar | ExtendDay):
        return find_queue_transaction_error(transaction)
    if isinstance(transaction, Appoint):
        return _find_appointment_error(transaction)
    if isinstance(transaction, SetSigningLimits):
        return find_signing_limits_error(transaction)
    if isinstance(transaction, ChangeBank):
        change_error = find_bank_change_error(transaction)
        return change_error or find_keys_error(transaction.keys, transaction.threshold)
    if isinstance(transaction, Attest | LiftEpochLimit | ReplaceSeed):
        return None
    return find_member_change_error(transaction)
