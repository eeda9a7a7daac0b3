"""Contracts that change the validator set.

The governor can add and remove validators, and a bank can replace its own validator with a
pre-approved spare id. At most one change settles per block, and that block ends its epoch. The new
set votes from the next block, which is proposed only after this one is final. Keys are never
reused.

From level 7, a bank can also give its validator new keys under the same id, and a retired id can be
used again. Both are safe because every vote names its epoch. Verifiers of earlier releases cannot
follow more than 64 changes, so the 65th requires the governor's `LiftEpochLimit`.

From level 8, a bank cannot defeat a removal by changing its validator first, cannot reserve a key
that it may have copied, and has only its share of the first 64 changes.

Stopping consensus at the end of an epoch is handled in `tallystick.consensus` and
`tallystick.node.core`.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes, validator_keys
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.execution_cost import WORK_CHECKPOINT_KEY
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.roles import is_governor, record_governor_activity
from tallystick.contracts.state import (
    MEMBERS_KEY,
    MEMBERSHIP,
    Account,
    Membership,
    RetiredValidator,
    WorkingSet,
    decode_record,
    participant_key,
)
from tallystick.contracts.validator_keys import (
    CLAIMED_CHECKPOINT_KEY,
    CLAIMED_TLS_KEY,
    CLAIMED_VOTE_KEY,
    EPOCH_LIMIT_LIFTED_KEY,
    MOVED,
    NUMBER_RECORD,
    RETIRED_TLS_KEY,
    RETIRED_VOTE_KEY,
    NumberRecord,
    is_claimed_only_by_others,
)
from tallystick.network.wire import bls, bounds
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import is_valid_vote_key
from tallystick.network.wire.membership import (
    CheckpointKey,
    MemberEntry,
    SpareEntry,
    find_member_count_error,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers, LiftEpochLimit


def build_genesis_membership(genesis: Genesis) -> dict[bytes, bytes]:
    """Return the state record for the validator set of epoch 0, as a key-value mapping."""
    members = tuple(sorted(genesis.members, key=lambda entry: entry.id))
    spares = tuple(sorted(genesis.spares, key=lambda spare: spare.id))
    keys_by_member = {checkpoint.member: checkpoint.key for checkpoint in genesis.checkpoint_keys}
    keys = tuple(keys_by_member[entry.id] for entry in members if keys_by_member)
    membership = Membership(1, 0, genesis.governor, members, spares, (), keys)
    return {MEMBERS_KEY: MEMBERSHIP.encode(membership)}


def change_members(working_set: WorkingSet, change: ChangeMembers, _: Account) -> Decision:
    """Apply the network governor's request to add or remove validators, or to reserve ids for
    future replacement validators (spares).

    Rejects with the first that applies of NOT_PERMITTED, EPOCH_CLOSING, TOO_MANY_EPOCHS,
    UNKNOWN_MEMBER, MEMBER_ID_USED, UNKNOWN_PARTICIPANT, MEMBER_KEY_USED, BAD_VOTE_KEY,
    MEMBER_COUNT, TOO_MANY_SPARES and BAD_CHECKPOINT_KEY.
    """
    membership = _read_membership(working_set)
    if not is_governor(working_set, change.account):
        return outcomes.NOT_PERMITTED
    if working_set.membership is not None:
        if not (change.leaving and working_set.is_membership_from_bank):
            return outcomes.EPOCH_CLOSING
        membership = replace(working_set.membership, epoch=membership.epoch)
    if _is_at_epoch_limit(working_set, membership):
        return outcomes.TOO_MANY_EPOCHS
    members = {entry.id: entry for entry in membership.members}
    leaving_ids = _find_leaving_ids(working_set, change, members)
    if not set(leaving_ids).issubset(members):
        return outcomes.UNKNOWN_MEMBER
    used_ids = _collect_used_ids(working_set, membership)
    new_ids = [entry.id for entry in change.joining] + [entry.id for entry in change.spares]
    if not used_ids.isdisjoint(new_ids):
        return outcomes.MEMBER_ID_USED
    banks = [entry.participant for entry in change.joining]
    banks += [entry.participant for entry in change.spares]
    for participant in banks:
        if working_set.state.record(participant_key(participant)) is None:
            return outcomes.UNKNOWN_PARTICIPANT
    leaving_members = [members.pop(member_id) for member_id in leaving_ids]
    if not _are_keys_unused(working_set, membership, change.joining, members.values()):
        return outcomes.MEMBER_KEY_USED
    if not all(is_valid_vote_key(entry.vote_key) for entry in change.joining):
        return outcomes.BAD_VOTE_KEY
    next_members = (*members.values(), *change.joining)
    if find_member_count_error(working_set.engine, len(next_members)) is not None:
        return outcomes.MEMBER_COUNT
    if len(membership.spares) + len(change.spares) > bounds.SPARES_MAX:
        return outcomes.TOO_MANY_SPARES
    working_set.meter.work += WORK_CHECKPOINT_KEY * len(change.checkpoint_keys[1:])
    if not _are_checkpoint_keys_valid(
        working_set, membership, change.checkpoint_keys, change.joining, leaving_ids
    ):
        return outcomes.BAD_CHECKPOINT_KEY
    record_governor_activity(working_set)
    _record_joining(working_set, change.joining, change.checkpoint_keys, by_bank=False)
    spares = (*membership.spares, *change.spares)
    return _close_epoch(
        working_set, membership, leaving_members, next_members, spares, change.checkpoint_keys
    )


def activate_spare(
    working_set: WorkingSet, transaction: ActivateSpare, sender: Account
) -> Decision:
    """Replace a bank's validator with one that has new keys. The bank's root account must send it.

    The new validator takes a spare id. From level 7, the old id becomes the bank's next spare,
    unless only the reserved changes remain: one bank could otherwise use them all. The validator
    may instead keep its id, and then also its TLS key: this is a key rotation.

    Rejects with the first that applies of UNKNOWN_MEMBER, NOT_PERMITTED, EPOCH_CLOSING,
    TOO_MANY_EPOCHS, UNKNOWN_SPARE, MEMBER_KEY_USED, BAD_VOTE_KEY, ROTATION_TOO_SOON and
    BAD_CHECKPOINT_KEY.
    """
    membership = _read_membership(working_set)
    old_member = next(
        (entry for entry in membership.members if entry.id == transaction.member), None
    )
    if old_member is None:
        return outcomes.UNKNOWN_MEMBER
    if sender.serial != ROOT_SERIAL or sender.participant != old_member.participant:
        return outcomes.NOT_PERMITTED
    if working_set.membership is not None:
        return outcomes.EPOCH_CLOSING
    rotates_keys = working_set.level.rotates_validator_keys
    keeps_id = rotates_keys and transaction.spare == old_member.id
    is_exhausted = (
        _has_no_rotations_left(working_set, membership, sender.participant)
        if keeps_id
        else _is_at_epoch_limit(working_set, membership)
    )
    if is_exhausted:
        return outcomes.TOO_MANY_EPOCHS
    spare_entry = SpareEntry(transaction.spare, old_member.participant)
    if not keeps_id and spare_entry not in membership.spares:
        return outcomes.UNKNOWN_SPARE
    new_member = MemberEntry(
        transaction.spare,
        old_member.name,
        old_member.participant,
        transaction.vote_key,
        transaction.tls_key_hash,
    )
    kept_tls_key = old_member.tls_key_hash if keeps_id else None
    if not _are_keys_unused(
        working_set, membership, (new_member,), membership.members, kept_tls_key
    ):
        return outcomes.MEMBER_KEY_USED
    if not is_valid_vote_key(transaction.vote_key):
        return outcomes.BAD_VOTE_KEY
    if rotates_keys and _is_too_soon(working_set, membership, transaction):
        return outcomes.rejected_decision(RejectReason.ROTATION_TOO_SOON)
    if not _are_checkpoint_keys_valid(
        working_set, membership, transaction.checkpoint_keys, (new_member,)
    ):
        return outcomes.BAD_CHECKPOINT_KEY
    return _replace_validator(
        working_set, membership, old_member, new_member, transaction.checkpoint_keys
    )


def _is_too_soon(working_set: WorkingSet, membership: Membership, move: ActivateSpare) -> bool:
    """Return whether the id got new keys today or, from level 8, may still name another validator.

    A pending removal follows a validator from the id that it has just left. If a second validator
    took that id, a removal of both would reach only one.
    """
    if validator_keys.was_rekeyed_today(working_set, move.spare):
        return True
    if not working_set.level.shares_validator_changes:
        return False
    members = {entry.id for entry in membership.members}
    last_holder = validator_keys.follow_moves(working_set, working_set.time_ms, move.spare, members)
    return last_holder in members and last_holder != move.member


def _replace_validator(
    working_set: WorkingSet,
    membership: Membership,
    old_member: MemberEntry,
    new_member: MemberEntry,
    checkpoint_keys: tuple[CheckpointKey, ...],
) -> Decision:
    bank = old_member.participant
    keeps_id = new_member.id == old_member.id
    other_members = [entry for entry in membership.members if entry.id != old_member.id]
    next_members = (*other_members, new_member)
    spares = tuple(spare for spare in membership.spares if spare.id != new_member.id)
    if working_set.level.rotates_validator_keys:
        validator_keys.record_rekeying(working_set, new_member.id)
        if not keeps_id and not _has_no_rotations_left(working_set, membership, bank):
            spares += (SpareEntry(old_member.id, bank),)
    if working_set.level.shares_validator_changes:
        _record_joining(
            working_set,
            (new_member,),
            checkpoint_keys,
            by_bank=True,
            old_tls_key=old_member.tls_key_hash,
        )
        validator_keys.record_rotation(working_set, bank)
        if not keeps_id:
            validator_keys.record_move(working_set, old_member.id, new_member.id)
    return _close_epoch(
        working_set, membership, [old_member], next_members, spares, checkpoint_keys
    )


def lift_epoch_limit(working_set: WorkingSet, transaction: LiftEpochLimit, _: Account) -> Decision:
    """Permit more than 64 validator set changes, permanently.

    Rejects with NOT_PERMITTED unless the governor sends it.
    """
    if not is_governor(working_set, transaction.account):
        return outcomes.NOT_PERMITTED
    record_governor_activity(working_set)
    if working_set.record(EPOCH_LIMIT_LIFTED_KEY) is None:
        record = NumberRecord(1, _read_membership(working_set).epoch)
        working_set.written_records[EPOCH_LIMIT_LIFTED_KEY] = NUMBER_RECORD.encode(record)
    return outcomes.SETTLED


def _is_at_epoch_limit(working_set: WorkingSet, current: Membership, reserved: int = 0) -> bool:
    """Return whether the limit applies and leaves no more than `reserved` changes."""
    is_exhausted = current.epoch + reserved >= bounds.EPOCHS_PROVEN_MAX
    return is_exhausted and working_set.record(EPOCH_LIMIT_LIFTED_KEY) is None


def _has_no_rotations_left(working_set: WorkingSet, current: Membership, bank: int) -> bool:
    """Return whether only the reserved changes remain or, from level 8, other banks' shares."""
    if _is_at_epoch_limit(working_set, current, bounds.EPOCHS_RESERVED):
        return True
    if not working_set.level.shares_validator_changes:
        return False
    bank_count = len({entry.participant for entry in current.members})
    share = max(1, (bounds.EPOCHS_PROVEN_MAX - bounds.EPOCHS_RESERVED) // bank_count)
    is_used_up = validator_keys.count_rotations(working_set, bank) >= share
    return is_used_up and working_set.record(EPOCH_LIMIT_LIFTED_KEY) is None


def _find_leaving_ids(
    working_set: WorkingSet, change: ChangeMembers, members: Collection[NodeId]
) -> Sequence[NodeId]:
    """Return the ids that a change removes. From level 8, it follows validators to spare ids."""
    if not working_set.level.shares_validator_changes:
        return change.leaving
    return sorted(
        {
            validator_keys.follow_moves(working_set, change.valid_until_ms, member, members)
            for member in change.leaving
        }
    )


def _record_joining(
    working_set: WorkingSet,
    joining: Sequence[MemberEntry],
    checkpoint_keys: Sequence[CheckpointKey],
    *,
    by_bank: bool,
    old_tls_key: bytes = b"",
) -> None:
    """Record who brought the joining validators' keys, from level 8. A kept TLS key is not new."""
    if not working_set.level.shares_validator_changes:
        return
    working_set.is_membership_from_bank = by_bank
    for entry in joining:
        working_set.delete(MOVED + b"%d" % entry.id)
        keys = [
            CLAIMED_CHECKPOINT_KEY + item.key for item in checkpoint_keys if item.member == entry.id
        ]
        keys.append(CLAIMED_VOTE_KEY + entry.vote_key)
        if entry.tls_key_hash != old_tls_key:
            keys.append(CLAIMED_TLS_KEY + entry.tls_key_hash)
        for key in keys:
            validator_keys.record_claim(working_set, key, entry, by_bank=by_bank)


def _read_membership(working_set: WorkingSet) -> Membership:
    """Return the validator set record as it was before this block. The record exists from
    genesis.
    """
    current = decode_record(MEMBERSHIP, working_set.state.record(MEMBERS_KEY))
    return require_present(current, "the ledger has no validator set record")


def _collect_used_ids(working_set: WorkingSet, current: Membership) -> set[NodeId]:
    """Return the ids of the validators and spares, and before level 7 of former validators."""
    used_ids = {entry.id for entry in current.members} | {entry.id for entry in current.spares}
    if working_set.level.rotates_validator_keys:
        return used_ids
    return used_ids | {entry.id for entry in current.retired}


def _are_keys_unused(
    working_set: WorkingSet,
    membership: Membership,
    joining: tuple[MemberEntry, ...],
    staying: Collection[MemberEntry],
    kept_tls_key: bytes | None = None,
) -> bool:
    """Return whether the joining validators' keys are distinct and have never been used before.

    `kept_tls_key` is exempt, and from level 8 so is a key that only other banks have claimed. A
    vote key must still differ from those of the `staying` validators, or verifiers refuse the set.
    """
    known: tuple[MemberEntry | RetiredValidator, ...] = (*membership.members, *membership.retired)
    vote_keys = {member.vote_key for member in known}
    tls_keys = {member.tls_key_hash for member in known} - {kept_tls_key}
    next_vote_keys = {member.vote_key for member in staying}
    joining_tls_keys = set()
    for entry in joining:
        vote_key, tls_key, bank = entry.vote_key, entry.tls_key_hash, entry.participant
        if vote_key in next_vote_keys or tls_key in joining_tls_keys:
            return False
        next_vote_keys.add(vote_key)
        joining_tls_keys.add(tls_key)
        checks_vote_key = not is_claimed_only_by_others(
            working_set, CLAIMED_VOTE_KEY + vote_key, bank
        )
        # A copier may have retired the TLS key that this validator keeps.
        is_kept = tls_key == kept_tls_key and working_set.level.shares_validator_changes
        checks_tls_key = not (
            is_kept or is_claimed_only_by_others(working_set, CLAIMED_TLS_KEY + tls_key, bank)
        )
        if (checks_vote_key and vote_key in vote_keys) or (checks_tls_key and tls_key in tls_keys):
            return False
        if working_set.level.rotates_validator_keys and (
            (checks_vote_key and working_set.record(RETIRED_VOTE_KEY + vote_key) is not None)
            or (checks_tls_key and working_set.record(RETIRED_TLS_KEY + tls_key) is not None)
        ):
            return False
    return True


def _are_checkpoint_keys_valid(
    working_set: WorkingSet,
    membership: Membership,
    new_checkpoint_keys: tuple[CheckpointKey, ...],
    joining: Sequence[MemberEntry],
    leaving_ids: Collection[NodeId] = (),
) -> bool:
    """Return whether each joining validator has a new checkpoint key with a proof of possession.

    Always True in a network without checkpoint keys. Call this last, because verifying a proof
    takes 3 ms. The proof names no bank, so it can be copied with its key. From level 8, a key that
    a leaving validator may have copied is therefore free. That of a staying validator never is,
    because verifiers refuse the checkpoints of a set with a repeated key.
    """
    if not membership.checkpoint_keys:
        return True
    if len({item.key for item in new_checkpoint_keys}) != len(joining):
        return False
    holders = dict(zip(membership.checkpoint_keys, membership.members, strict=True))
    for item, entry in zip(new_checkpoint_keys, joining, strict=False):
        claim_key = CLAIMED_CHECKPOINT_KEY + item.key
        if item.key in holders and not (
            holders[item.key].id in leaving_ids
            and is_claimed_only_by_others(working_set, claim_key, entry.participant)
        ):
            return False
    return all(bls.verify_possession(entry.key, entry.possession) for entry in new_checkpoint_keys)


def _close_epoch(
    working_set: WorkingSet,
    membership: Membership,
    leaving_members: list[MemberEntry],
    next_members: tuple[MemberEntry, ...],
    spares: tuple[SpareEntry, ...],
    new_checkpoint_keys: tuple[CheckpointKey, ...],
) -> Decision:
    """Store the next epoch's validator set, which ends the current epoch, and return SETTLED."""
    if working_set.level.rotates_validator_keys:
        validator_keys.retire_keys(working_set, leaving_members, next_members, membership.epoch + 1)
        leaving_members = []
    retired_validators = [
        RetiredValidator(entry.id, entry.vote_key, entry.tls_key_hash) for entry in leaving_members
    ]
    members = tuple(sorted(next_members, key=lambda entry: entry.id))
    member_ids = [entry.id for entry in membership.members]
    checkpoint_keys = dict(zip(member_ids, membership.checkpoint_keys, strict=False))
    checkpoint_keys |= {item.member: item.key for item in new_checkpoint_keys}
    working_set.membership = Membership(
        membership.format,
        membership.epoch + 1,
        membership.governor,
        members,
        tuple(sorted(spares, key=lambda item: item.id)),
        tuple(sorted((*membership.retired, *retired_validators), key=lambda item: item.id)),
        tuple(checkpoint_keys[entry.id] for entry in members if membership.checkpoint_keys),
    )
    return outcomes.SETTLED
