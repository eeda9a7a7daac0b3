"""Contracts that change the validator set.

The governor can add and remove validators, and a bank can replace its own validator with a
pre-approved spare id. At most one change settles per block, and that block ends its epoch. The new
set votes from the next block, which is proposed only after this one is final. Validator ids and
keys are never reused.

Stopping consensus at the end of an epoch is handled in `tallystick.consensus` and
`tallystick.node.core`.
"""

from tallystick.contracts import outcomes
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
from tallystick.network.wire import bls, bounds
from tallystick.network.wire.errors import present
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import check_vote_key
from tallystick.network.wire.membership import (
    CheckpointKey,
    MemberEntry,
    SpareEntry,
    count_fault,
)
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers


def first_membership(genesis: Genesis) -> dict[bytes, bytes]:
    """Return the state record for the validator set of epoch 0, as a key-value mapping."""
    members = tuple(sorted(genesis.members, key=lambda entry: entry.id))
    spares = tuple(sorted(genesis.spares, key=lambda each: each.id))
    named = {each.member: each.key for each in genesis.checkpoint_keys}
    keys = tuple(named[entry.id] for entry in members if named)
    first = Membership(1, 0, genesis.governor, members, spares, (), keys)
    return {MEMBERS_KEY: MEMBERSHIP.encode(first)}


def change_members(working: WorkingSet, change: ChangeMembers, _: Account) -> Decision:
    """Apply the network governor's request to add or remove validators, or to reserve ids for
    future replacement validators (spares).

    Rejects with the first that applies of NOT_PERMITTED, EPOCH_CLOSING, TOO_MANY_EPOCHS,
    UNKNOWN_MEMBER, MEMBER_ID_USED, UNKNOWN_PARTICIPANT, MEMBER_KEY_USED, BAD_VOTE_KEY,
    MEMBER_COUNT, TOO_MANY_SPARES and BAD_CHECKPOINT_KEY.
    """
    now = _membership(working)
    if not is_governor(working, change.account):
        return outcomes.NOT_PERMITTED
    if working.membership is not None:
        return outcomes.EPOCH_CLOSING
    if now.epoch >= bounds.EPOCHS_PROVEN_MAX:
        return outcomes.TOO_MANY_EPOCHS
    members = {entry.id: entry for entry in now.members}
    if not members.keys() >= set(change.leaving):
        return outcomes.UNKNOWN_MEMBER
    used = _used_ids(now)
    fresh = [entry.id for entry in change.joining] + [each.id for each in change.spares]
    if not used.isdisjoint(fresh):
        return outcomes.MEMBER_ID_USED
    banks = [each.participant for each in change.joining]
    for participant in banks + [each.participant for each in change.spares]:
        if working.state.record(participant_key(participant)) is None:
            return outcomes.UNKNOWN_PARTICIPANT
    if not _keys_are_fresh(now, change.joining):
        return outcomes.MEMBER_KEY_USED
    if not all(check_vote_key(entry.vote_key) for entry in change.joining):
        return outcomes.BAD_VOTE_KEY
    left = [members.pop(id_) for id_ in change.leaving]
    voting = (*members.values(), *change.joining)
    if count_fault(working.engine, len(voting)) is not None:
        return outcomes.MEMBER_COUNT
    if len(now.spares) + len(change.spares) > bounds.SPARES_MAX:
        return outcomes.TOO_MANY_SPARES
    working.meter.work += WORK_CHECKPOINT_KEY * len(change.checkpoint_keys[1:])
    if not _may_sign_checkpoints(now, change.checkpoint_keys, len(change.joining)):
        return outcomes.BAD_CHECKPOINT_KEY
    record_governor_activity(working)
    spares = (*now.spares, *change.spares)
    return _close_epoch(working, now, left, voting, spares, change.checkpoint_keys)


def activate_spare(working: WorkingSet, wish: ActivateSpare, account: Account) -> Decision:
    """Replace a bank's validator with a new one that has new keys and a pre-approved replacement
    id. The request must come from the bank's root account.

    Rejects with the first that applies of UNKNOWN_MEMBER, NOT_PERMITTED, EPOCH_CLOSING,
    TOO_MANY_EPOCHS, UNKNOWN_SPARE, MEMBER_KEY_USED, BAD_VOTE_KEY and BAD_CHECKPOINT_KEY.
    """
    now = _membership(working)
    old = next((entry for entry in now.members if entry.id == wish.member), None)
    if old is None:
        return outcomes.UNKNOWN_MEMBER
    if account.serial != ROOT_SERIAL or account.participant != old.participant:
        return outcomes.NOT_PERMITTED
    if working.membership is not None:
        return outcomes.EPOCH_CLOSING
    if now.epoch >= bounds.EPOCHS_PROVEN_MAX:
        return outcomes.TOO_MANY_EPOCHS
    if SpareEntry(wish.spare, old.participant) not in now.spares:
        return outcomes.UNKNOWN_SPARE
    new = MemberEntry(wish.spare, old.name, old.participant, wish.vote_key, wish.tls_key_hash)
    if not _keys_are_fresh(now, (new,)):
        return outcomes.MEMBER_KEY_USED
    if not check_vote_key(wish.vote_key):
        return outcomes.BAD_VOTE_KEY
    if not _may_sign_checkpoints(now, wish.checkpoint_keys, 1):
        return outcomes.BAD_CHECKPOINT_KEY
    voting = (*(entry for entry in now.members if entry.id != old.id), new)
    spares = tuple(each for each in now.spares if each.id != wish.spare)
    return _close_epoch(working, now, [old], voting, spares, wish.checkpoint_keys)


def _membership(working: WorkingSet) -> Membership:
    """Return the validator set record as it was before this block. The record exists from
    genesis.
    """
    now = decode_record(MEMBERSHIP, working.state.record(MEMBERS_KEY))
    return present(now, "the ledger has no validator set record")


def _used_ids(now: Membership) -> set[NodeId]:
    """Return all validator ids that are taken: those of current and former validators, and those
    reserved for replacements.
    """
    members, spares = {each.id for each in now.members}, {each.id for each in now.spares}
    return members | spares | {each.id for each in now.retired}


def _keys_are_fresh(now: Membership, joining: tuple[MemberEntry, ...]) -> bool:
    """Return whether the joining validators' keys are distinct and have never been used before."""
    vote_keys = {each.vote_key for each in now.members} | {each.vote_key for each in now.retired}
    tls_keys = {each.tls_key_hash for each in now.members}
    tls_keys |= {each.tls_key_hash for each in now.retired}
    for entry in joining:
        if entry.vote_key in vote_keys or entry.tls_key_hash in tls_keys:
            return False
        vote_keys.add(entry.vote_key)
        tls_keys.add(entry.tls_key_hash)
    return True


def _may_sign_checkpoints(now: Membership, brought: tuple[CheckpointKey, ...], joining: int) -> bool:  # fmt: skip
    """Return whether each joining validator has a new checkpoint key with a proof of possession.

    Always True in a network without checkpoint keys. Call this last, because verifying a proof
    takes 3 ms.
    """
    if not now.checkpoint_keys:
        return True
    keys = {each.key for each in brought}
    if len(keys) != joining or not keys.isdisjoint(now.checkpoint_keys):
        return False
    return all(bls.verify_possession(each.key, each.possession) for each in brought)


def _close_epoch(
    working: WorkingSet,
    now: Membership,
    left: list[MemberEntry],
    voting: tuple[MemberEntry, ...],
    spares: tuple[SpareEntry, ...],
    brought: tuple[CheckpointKey, ...],
) -> Decision:
    """Store the next epoch's validator set, which ends the current epoch, and return SETTLED."""
    retired = [RetiredValidator(entry.id, entry.vote_key, entry.tls_key_hash) for entry in left]
    members = tuple(sorted(voting, key=lambda entry: entry.id))
    keys = dict(zip([entry.id for entry in now.members], now.checkpoint_keys, strict=False))
    keys |= {each.member: each.key for each in brought}
    working.membership = Membership(
        now.format,
        now.epoch + 1,
        now.governor,
        members,
        tuple(sorted(spares, key=lambda each: each.id)),
        tuple(sorted((*now.retired, *retired), key=lambda each: each.id)),
        tuple(keys[entry.id] for entry in members if now.checkpoint_keys),
    )
    return outcomes.SETTLED
