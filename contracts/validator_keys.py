"""The state records that let validator keys rotate without limit.

Each retired key has a record of its own, so that the `members` record does not grow.
"""

from collections.abc import Sequence
from typing import Final, Literal

from msgspec import Struct

from tallystick.common.time_units import DAY_MS
from tallystick.contracts.state import WorkingSet, decode_record
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.membership import MemberEntry

RETIRED_VOTE_KEY: Final = b"retired-key/vote/"
"""+ a former vote key → the first epoch without it."""
RETIRED_TLS_KEY: Final = b"retired-key/tls/"
"""+ the hash of a former TLS key → the first epoch without it."""
REKEYED: Final = b"rekeyed/"
"""+ a validator id in decimal → the UTC day on which its bank last gave it new keys."""
EPOCH_LIMIT_LIFTED_KEY: Final = b"epoch-limit-lifted"
"""→ the epoch in which the governor permitted more than 64 validator set changes."""


class NumberRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The value of each record in this module."""

    format: Literal[1]
    number: U64


NUMBER_RECORD: Final = Codec(NumberRecord, bytes_max=16)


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
