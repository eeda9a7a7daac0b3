"""The state records that let validator keys rotate without limit.

Each retired key has a record of its own, so that the `members` record does not grow. From level
8, further records keep one bank's changes from defeating those of the governor or another bank.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final, Literal

from msgspec import Struct

from tallystick.common.time_units import DAY_MS
from tallystick.contracts.state import WorkingSet, decode_record
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import MemberEntry

RETIRED_VOTE_KEY: Final = b"retired-key/vote/"
"""+ a former vote key → the first epoch without it."""
RETIRED_TLS_KEY: Final = b"retired-key/tls/"
"""+ the hash of a former TLS key → the first epoch without it."""
REKEYED: Final = b"rekeyed/"
"""+ a validator id in decimal → the UTC day on which its bank last gave it new keys."""
EPOCH_LIMIT_LIFTED_KEY: Final = b"epoch-limit-lifted"
"""→ the epoch in which the governor permitted more than 64 validator set changes."""
CLAIMED_KEY: Final = b"claimed-key/"
CLAIMED_VOTE_KEY: Final = CLAIMED_KEY + b"vote/"
CLAIMED_TLS_KEY: Final = CLAIMED_KEY + b"tls/"
CLAIMED_CHECKPOINT_KEY: Final = CLAIMED_KEY + b"checkpoint/"
"""+ a key that a bank brought itself, with no proof that it is the bank's → `ClaimsRecord`."""
MOVED: Final = b"moved/"
"""+ a validator id in decimal → the `MoveRecord` of its last replacement by a spare id."""
ROTATIONS: Final = b"rotations/"
"""+ a bank id in decimal → how many validator set changes the bank has made."""


class NumberRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    format: Literal[1]
    number: U64


class ClaimsRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Each bank that has listed a key, with the id of the validator for which it did."""

    format: Literal[1]
    claims: tuple[tuple[U64, U64], ...]


class MoveRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The spare id to which a validator moved, and the block time of the move."""

    format: Literal[1]
    spare: U64
    time_ms: U64


NUMBER_RECORD: Final = Codec(NumberRecord, bytes_max=16)
CLAIMS_RECORD: Final = Codec(ClaimsRecord, bytes_max=16 + 10 * bounds.PARTICIPANTS_MAX)
MOVE_RECORD: Final = Codec(MoveRecord, bytes_max=32)


def retire_keys(
    working_set: WorkingSet,
    departed: Sequence[MemberEntry],
    members: Sequence[MemberEntry],
    epoch: int,
) -> None:
    """Record the keys of `departed` that the `members` of the new epoch no longer use."""
    record = NUMBER_RECORD.encode(NumberRecord(1, epoch))
    for entry in departed:
        working_set.written_records[RETIRED_VOTE_KEY + entry.vote_key] = record
        if all(member.tls_key_hash != entry.tls_key_hash for member in members):
            working_set.written_records[RETIRED_TLS_KEY + entry.tls_key_hash] = record


def was_rekeyed_today(working_set: WorkingSet, member: int) -> bool:
    record = decode_record(NUMBER_RECORD, working_set.record(REKEYED + b"%d" % member))
    return record is not None and record.number == working_set.time_ms // DAY_MS


def record_rekeying(working_set: WorkingSet, member: int) -> None:
    today = NumberRecord(1, working_set.time_ms // DAY_MS)
    working_set.written_records[REKEYED + b"%d" % member] = NUMBER_RECORD.encode(today)


def read_claims(read_record: Callable[[bytes], bytes | None], key: bytes) -> dict[int, int]:
    """Return the validator id for which each bank has listed a key, given the key's state key."""
    record = decode_record(CLAIMS_RECORD, read_record(key))
    return {} if record is None else dict(record.claims)


def is_claimed_only_by_others(working_set: WorkingSet, key: bytes, bank: int) -> bool:
    """Return whether only other banks have listed a key. They may have copied it from this one."""
    if not working_set.level.shares_validator_changes:
        return False
    claims = read_claims(working_set.record, key)
    return bool(claims) and bank not in claims


def record_claim(working_set: WorkingSet, key: bytes, entry: MemberEntry, *, by_bank: bool) -> None:
    """Record that a validator lists a key. A new key from the governor stays reserved for all."""
    claims = read_claims(working_set.record, key)
    if claims or by_bank:
        record = ClaimsRecord(1, tuple((claims | {entry.participant: entry.id}).items()))
        working_set.written_records[key] = CLAIMS_RECORD.encode(record)


def record_move(working_set: WorkingSet, member: int, spare: int) -> None:
    record = MoveRecord(1, spare, working_set.time_ms)
    working_set.written_records[MOVED + b"%d" % member] = MOVE_RECORD.encode(record)


def follow_moves(
    working_set: WorkingSet, deadline_ms: int, member: NodeId, members: Collection[NodeId]
) -> NodeId:
    """Return the current id of a validator that may have moved since a change with this
    deadline was signed.
    """
    for _ in range(bounds.SPARES_MAX):
        if member in members:
            break
        move = decode_record(MOVE_RECORD, working_set.record(MOVED + b"%d" % member))
        if move is None or move.time_ms < deadline_ms - working_set.max_validity_ms:
            break
        member = NodeId(move.spare)
    return member


def count_rotations(working_set: WorkingSet, bank: int) -> int:
    """Return how many validator set changes a bank has made since level 8."""
    record = decode_record(NUMBER_RECORD, working_set.record(ROTATIONS + b"%d" % bank))
    return 0 if record is None else record.number


def record_rotation(working_set: WorkingSet, bank: int) -> None:
    record = NumberRecord(1, count_rotations(working_set, bank) + 1)
    working_set.written_records[ROTATIONS + b"%d" % bank] = NUMBER_RECORD.encode(record)
