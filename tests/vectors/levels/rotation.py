"""The scenes of key rotation, id reuse and `LiftEpochLimit` in level 7's golden history."""

from hashlib import sha256
from typing import Any

from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Membership
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import MemberEntry, SpareEntry
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers, LiftEpochLimit
from tests.vectors.levels.history_builder import (
    ALDER,
    BIRCH,
    HistoryBuilder,
    checkpoint_key,
    vote_key,
)
from tests.vectors.levels.scenario import DAY_MS, Scenario

ALDERS_VALIDATOR, ALDERS_SPARE, REMOVED = NodeId(101), NodeId(1), NodeId(0)
"""The ids as `cover_membership` leaves them."""


def read_membership(scenario: Scenario) -> Membership:
    return MEMBERSHIP.decode(scenario.record(MEMBERS_KEY) or b"")


def activate(s: Scenario, member: int, spare: int, key: int, **overrides: Any) -> ActivateSpare:
    """Return Alder's activation with the keys of `key`. A rotation keeps the TLS key."""
    public_key = vote_key(key).public_key().public_bytes_raw()
    (entry,) = (entry for entry in read_membership(s).members if entry.id == member)
    fields = {
        "vote_key": public_key,
        "tls_key_hash": entry.tls_key_hash if member == spare else sha256(public_key).digest(),
        "checkpoint_keys": (checkpoint_key(spare, key),),
    }
    return s.sign(ActivateSpare, s.alder, member=member, spare=spare, **(fields | overrides))


def approve_spare(s: Scenario, spare: int) -> ChangeMembers:
    spares = (SpareEntry(NodeId(spare), BIRCH),)
    return s.sign(ChangeMembers, s.governor, leaving=(), joining=(), spares=spares)


def rotate_and_reuse_ids(builder: HistoryBuilder) -> None:
    s, member = Scenario(builder), ALDERS_VALIDATOR
    s.skip_to(s.now_ms + DAY_MS)
    (first,) = (entry for entry in read_membership(s).members if entry.id == member)
    s.expect(
        (activate(s, member, member, 0x61, vote_key=first.vote_key), "MEMBER_KEY_USED"),
        activate(s, member, member, 0x61),
    )
    s.expect(
        (activate(s, member, member, 0x62), "ROTATION_TOO_SOON"),
        (activate(s, member, member, 0x62, vote_key=first.vote_key), "MEMBER_KEY_USED"),
        (
            activate(s, member, ALDERS_SPARE, 0x62, tls_key_hash=first.tls_key_hash),
            "MEMBER_KEY_USED",
        ),
        activate(s, member, ALDERS_SPARE, 0x62),
    )
    assert SpareEntry(member, ALDER) in read_membership(s).spares
    s.expect((activate(s, ALDERS_SPARE, member, 0x63), "ROTATION_TOO_SOON"))
    s.skip_to(s.now_ms + DAY_MS)
    s.expect(
        (
            activate(s, ALDERS_SPARE, member, 0x63, tls_key_hash=first.tls_key_hash),
            "MEMBER_KEY_USED",
        ),
        activate(s, ALDERS_SPARE, member, 0x63),
    )
    public_key = vote_key(0x64).public_key().public_bytes_raw()
    fields = {
        "joining": (MemberEntry(REMOVED, "again", BIRCH, public_key, bytes([0x64]) * 32),),
        "checkpoint_keys": (checkpoint_key(REMOVED, 0x64),),
    }
    s.expect(s.sign(ChangeMembers, s.governor, leaving=(), spares=(), **fields))
    assert read_membership(s).retired == ()


def lift_limit(builder: HistoryBuilder) -> None:
    """Only the governor's explicit permission opens epoch 65."""
    s, member = Scenario(builder), ALDERS_VALIDATOR
    s.skip_to(s.now_ms + DAY_MS)
    while (epoch := read_membership(s).epoch) < bounds.EPOCHS_PROVEN_MAX:
        if epoch == bounds.EPOCHS_PROVEN_MAX - bounds.EPOCHS_RESERVED:
            s.expect((activate(s, member, member, 0x65), "TOO_MANY_EPOCHS"))
        s.expect(approve_spare(s, 600 + epoch))
    s.expect(
        (approve_spare(s, 700), "TOO_MANY_EPOCHS"),
        (activate(s, member, ALDERS_SPARE, 0x65), "TOO_MANY_EPOCHS"),
        (s.sign(LiftEpochLimit, s.alder), "NOT_PERMITTED"),
        s.sign(LiftEpochLimit, s.governor),
        activate(s, member, member, 0x65),
    )
    s.expect(s.sign(LiftEpochLimit, s.governor), approve_spare(s, 700))
    assert read_membership(s).epoch == bounds.EPOCHS_PROVEN_MAX + 2


SCENARIOS = (rotate_and_reuse_ids, lift_limit)
