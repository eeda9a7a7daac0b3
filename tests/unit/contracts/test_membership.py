"""Tests for validator set changes: each rejection reason, the limits, and that ids and keys are
never reused.
"""

from functools import cache

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Membership
from tallystick.contracts.state_machine import execute_block
from tallystick.network.wire import bls, bounds
from tallystick.network.wire.genesis import EngineName, Genesis
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CENTRAL_BANK,
    FakeLedger,
    fake_hash,
    make_genesis,
    make_witnesses,
    rejection_reason,
)
from tests.unit.contracts.member_changes import SIGNER_NAMES, make_change
from tests.unit.network.wire.examples import checkpoint_key


def make_member(
    number: int, participant: ParticipantId = BANK_A, key: object = None
) -> MemberEntry:
    name = number if key is None else key
    return MemberEntry(
        NodeId(number), f"n{number}", participant, derive_vote_key(name), fake_hash("tls", name)
    )


@cache
def derive_vote_key(name: object) -> bytes:
    return (
        Ed25519PrivateKey.from_private_bytes(fake_hash("vote", name))
        .public_key()
        .public_bytes_raw()
    )


def five(count: int = 5, spares: tuple[SpareEntry, ...] | None = None) -> Genesis:
    """Return a genesis document whose validators 0 to count-1 alternate between banks a and b.
    Spare ids 100+n belong to bank a, and 200+n to bank b.
    """
    default_spares = tuple(
        SpareEntry(NodeId(base + number), bank)
        for base, bank in ((100, BANK_A), (200, BANK_B))
        for number in range(2)
    )
    return replace(
        make_genesis(),
        members=tuple(make_member(n, (BANK_A, BANK_B)[n % 2]) for n in range(count)),
        spares=default_spares if spares is None else spares,
    )


def make_activation(
    ledger: FakeLedger, replaced_id: int, spare: int, by: ParticipantId = BANK_A, key: object = None
) -> ActivateSpare:
    entry = make_member(spare, key=key)
    return ActivateSpare(
        ledger.chain,
        0,
        ledger.root(by),
        ledger.new_id(),
        ledger.until(),
        bytes(32),
        NodeId(replaced_id),
        NodeId(spare),
        entry.vote_key,
        entry.tls_key_hash,
        (),
        make_witnesses(SIGNER_NAMES[by]),
    )


def read_membership(ledger: FakeLedger) -> Membership:
    return MEMBERSHIP.decode(ledger.records[MEMBERS_KEY])


def member_ids(ledger: FakeLedger) -> list[int]:
    return [entry.id for entry in read_membership(ledger).members]


def try_change(
    ledger: FakeLedger, transaction: ChangeMembers | ActivateSpare
) -> RejectReason | None:
    """Execute the change and return its rejection reason, or None. Assert that only an accepted
    change modifies the membership record.
    """
    record_before = ledger.records[MEMBERS_KEY]
    (outcome,) = ledger.execute(transaction)
    assert (outcome.reason == 0) == (ledger.records[MEMBERS_KEY] != record_before)
    return rejection_reason(outcome)


def test_change_sets_next_validator_set_and_retires_removed_validators() -> None:
    ledger = FakeLedger(five())
    new_spare = SpareEntry(NodeId(300), BANK_B)
    block = ledger.block(
        make_change(ledger, (1, 3), (make_member(7), make_member(9)), (new_spare,))
    )
    result = execute_block(ledger, block)
    ledger.keep(result)
    current = read_membership(ledger)
    assert result.next_members == current.to_epoch_members()
    assert (current.epoch, member_ids(ledger)) == (1, [0, 2, 4, 7, 9])
    assert [entry.id for entry in current.retired] == [1, 3]
    assert current.spares[-1] == new_spare


def test_payment_block_leaves_members_unchanged() -> None:
    ledger = FakeLedger(five())
    result = execute_block(ledger, ledger.block(ledger.build_issue(ledger.root(BANK_A), 1)))
    assert result.next_members is None
    assert MEMBERS_KEY not in result.records


def test_spare_node_replaces_validator_of_same_bank() -> None:
    ledger = FakeLedger(five())
    assert try_change(ledger, make_activation(ledger, 0, 100)) is None
    current = read_membership(ledger)
    assert member_ids(ledger) == [1, 2, 3, 4, 100]
    assert current.members[-1] == replace(make_member(100), name="n0")
    assert [entry.id for entry in current.spares] == [101, 200, 201]
    assert [entry.id for entry in current.retired] == [0]


def test_changes_require_governor_or_spare_owner() -> None:
    ledger = FakeLedger(five())
    assert try_change(ledger, make_change(ledger, (1,), by=BANK_A)) is RejectReason.NOT_PERMITTED
    for sender in (BANK_B, CENTRAL_BANK):
        transaction = make_activation(ledger, 0, 100, sender)
        assert try_change(ledger, transaction) is RejectReason.NOT_PERMITTED
    (opened,) = ledger.execute(ledger.opens(CENTRAL_BANK, "cb", ["cb"]))
    from_customer = replace(make_change(ledger, (1,)), account=opened.opened)
    assert try_change(ledger, from_customer) is RejectReason.NOT_PERMITTED  # not the root account
    forged = replace(make_change(ledger, (1,)), witnesses=make_witnesses("mallory"))
    assert try_change(ledger, forged) is RejectReason.WRONG_KEYS


def test_governor_change_requires_threshold_signatures() -> None:
    genesis = five()
    governor = replace(
        genesis.participants[0],
        keys=tuple(sorted(signer.key for signer in make_witnesses("cb", "cb-2"))),
        threshold=2,
    )
    ledger = FakeLedger(replace(genesis, participants=(governor, *genesis.participants[1:])))
    single_signed = make_change(ledger, (1,))
    assert try_change(ledger, single_signed) is RejectReason.WRONG_KEYS
    assert (
        try_change(ledger, replace(single_signed, witnesses=make_witnesses("cb", "cb-2"))) is None
    )


def test_unknown_member_or_spare_is_refused() -> None:
    ledger = FakeLedger(five())
    assert try_change(ledger, make_change(ledger, (1, 77))) is RejectReason.UNKNOWN_MEMBER
    assert try_change(ledger, make_activation(ledger, 77, 100)) is RejectReason.UNKNOWN_MEMBER
    assert try_change(ledger, make_activation(ledger, 0, 77)) is RejectReason.UNKNOWN_SPARE
    # belongs to bank b
    assert try_change(ledger, make_activation(ledger, 0, 200)) is RejectReason.UNKNOWN_SPARE
    joining = (make_member(7, ParticipantId(99)),)
    assert try_change(ledger, make_change(ledger, (), joining)) is RejectReason.UNKNOWN_PARTICIPANT
    spare = (SpareEntry(NodeId(300), ParticipantId(99)),)
    assert (
        try_change(ledger, make_change(ledger, (), (), spare)) is RejectReason.UNKNOWN_PARTICIPANT
    )


def test_member_id_cannot_be_reused() -> None:
    ledger = FakeLedger(five())
    assert try_change(ledger, make_activation(ledger, 0, 100)) is None
    for used_id in (0, 1, 101):  # retired, active, approved as a spare
        rejoin = make_change(ledger, (), (make_member(used_id, key="fresh"),))
        assert try_change(ledger, rejoin) is RejectReason.MEMBER_ID_USED
        add_spare = make_change(ledger, (), (), (SpareEntry(NodeId(used_id), BANK_A),))
        assert try_change(ledger, add_spare) is RejectReason.MEMBER_ID_USED
    assert try_change(ledger, make_activation(ledger, 100, 100)) is RejectReason.UNKNOWN_SPARE


def test_member_key_cannot_be_reused() -> None:
    ledger = FakeLedger(five())
    assert (
        try_change(ledger, make_activation(ledger, 0, 100, key=0)) is RejectReason.MEMBER_KEY_USED
    )
    assert try_change(ledger, make_activation(ledger, 0, 100)) is None
    for used_id in (0, 1):  # retired, active
        entry = make_member(9, key="fresh")
        for duplicate in (
            replace(entry, vote_key=make_member(used_id).vote_key),
            replace(entry, tls_key_hash=make_member(used_id).tls_key_hash),
        ):
            transaction = make_change(ledger, (), (duplicate,))
            assert try_change(ledger, transaction) is RejectReason.MEMBER_KEY_USED
    duplicates = (make_member(8, key="same"), make_member(9, key="same"))
    assert try_change(ledger, make_change(ledger, (), duplicates)) is RejectReason.MEMBER_KEY_USED


def test_authorization_is_checked_before_vote_key_validity() -> None:
    ledger = FakeLedger(five())
    bad_member = replace(make_member(9), vote_key=b"\xff" * 32)
    assert try_change(ledger, make_change(ledger, (), (bad_member,))) is RejectReason.BAD_VOTE_KEY
    assert (
        try_change(ledger, make_change(ledger, (), (bad_member,), by=BANK_A))
        is RejectReason.NOT_PERMITTED
    )
    transaction = replace(make_activation(ledger, 0, 100), vote_key=b"\x01" + bytes(31))
    assert try_change(ledger, transaction) is RejectReason.BAD_VOTE_KEY


def genesis_with_checkpoint_keys(count: int = 5) -> Genesis:
    """Return the genesis document of `five` with checkpoint keys added."""
    return replace(five(count), checkpoint_keys=tuple(map(checkpoint_key, range(count))))


def read_checkpoint_keys(ledger: FakeLedger) -> list[bytes]:
    return list(read_membership(ledger).checkpoint_keys)


def test_joining_validator_adds_checkpoint_key() -> None:
    ledger = FakeLedger(genesis_with_checkpoint_keys())
    assert read_checkpoint_keys(ledger) == [checkpoint_key(number).key for number in range(5)]
    join_change = make_change(ledger, (3,), (make_member(7), make_member(9)))
    join_change = replace(join_change, checkpoint_keys=(checkpoint_key(7), checkpoint_key(9)))
    assert try_change(ledger, join_change) is None
    spare = replace(make_activation(ledger, 0, 100), checkpoint_keys=(checkpoint_key(100),))
    assert try_change(ledger, spare) is None
    assert member_ids(ledger) == [1, 2, 4, 7, 9, 100]
    assert read_checkpoint_keys(ledger) == [
        checkpoint_key(number).key for number in member_ids(ledger)
    ]
    assert (
        read_membership(ledger).to_epoch_members().checkpoint_keys
        == read_membership(ledger).checkpoint_keys
    )


def test_invalid_checkpoint_key_is_refused() -> None:
    ledger = FakeLedger(genesis_with_checkpoint_keys())
    valid_key, other_key = checkpoint_key(100), checkpoint_key(101)
    invalid_keys: tuple[tuple[CheckpointKey, ...], ...] = (
        (),
        (replace(valid_key, possession=other_key.possession),),
        (replace(valid_key, key=bytes(48)),),
        # another validator's key with its public proof of possession
        (replace(checkpoint_key(1), member=valid_key.member),),
        # the key of the validator being replaced
        (replace(checkpoint_key(0), member=valid_key.member),),
    )
    for keys in invalid_keys:
        transaction = replace(make_activation(ledger, 0, 100), checkpoint_keys=keys)
        assert try_change(ledger, transaction) is RejectReason.BAD_CHECKPOINT_KEY
    duplicates = (checkpoint_key(7), replace(checkpoint_key(7), member=NodeId(9)))
    join_change = replace(
        make_change(ledger, (), (make_member(7), make_member(9))), checkpoint_keys=duplicates
    )
    assert try_change(ledger, join_change) is RejectReason.BAD_CHECKPOINT_KEY


def test_proof_of_possession_is_verified_last(monkeypatch: pytest.MonkeyPatch) -> None:
    """Verifying the proof takes 3 ms, so it runs last. An unauthorized or otherwise invalid 8 kB
    transaction must not trigger it.
    """
    verified_keys: list[bytes] = []

    def refuse(key: bytes, _: bytes) -> bool:
        verified_keys.append(key)
        return False

    monkeypatch.setattr(bls, "verify_possession", refuse)
    ledger = FakeLedger(genesis_with_checkpoint_keys())
    keys = (checkpoint_key(100),)
    for transaction, reason in (
        (make_activation(ledger, 0, 100, BANK_B), RejectReason.NOT_PERMITTED),
        (make_activation(ledger, 0, 200), RejectReason.UNKNOWN_SPARE),
        (make_activation(ledger, 0, 100, key=0), RejectReason.MEMBER_KEY_USED),
        (make_change(ledger, (), (make_member(9),), by=BANK_A), RejectReason.NOT_PERMITTED),
        (make_change(ledger, (0, 1), (), ()), RejectReason.MEMBER_COUNT),
    ):
        assert try_change(ledger, replace(transaction, checkpoint_keys=keys)) is reason
    assert verified_keys == []
    transaction = replace(make_activation(ledger, 0, 100), checkpoint_keys=keys)
    assert try_change(ledger, transaction) is RejectReason.BAD_CHECKPOINT_KEY
    assert verified_keys == [keys[0].key]


def test_network_without_checkpoints_ignores_checkpoint_keys() -> None:
    ledger = FakeLedger(five())
    transaction = replace(make_activation(ledger, 0, 100), checkpoint_keys=(checkpoint_key(100),))
    assert try_change(ledger, transaction) is None
    assert read_checkpoint_keys(ledger) == []


def test_pbft_needs_one_or_at_least_four_members() -> None:
    ledger = FakeLedger(five())
    assert try_change(ledger, make_change(ledger, (0, 1))) is RejectReason.MEMBER_COUNT
    assert try_change(ledger, make_change(ledger, (0, 1, 2, 3, 4))) is RejectReason.MEMBER_COUNT
    assert try_change(ledger, make_change(ledger, (4,))) is None
    assert try_change(ledger, make_change(ledger, (3,))) is RejectReason.MEMBER_COUNT
    assert try_change(ledger, make_change(ledger, (1, 2, 3))) is None
    assert member_ids(ledger) == [0]


def test_member_count_is_limited_to_64() -> None:
    ledger = FakeLedger(five(bounds.MEMBERS_MAX - 1))
    joining = (make_member(98), make_member(99))
    assert try_change(ledger, make_change(ledger, (), joining)) is RejectReason.MEMBER_COUNT
    assert try_change(ledger, make_change(ledger, (), joining[:1])) is None
    assert len(member_ids(ledger)) == bounds.MEMBERS_MAX


def test_spare_count_is_limited() -> None:
    existing_spares = tuple(
        SpareEntry(NodeId(100 + n), BANK_A) for n in range(bounds.SPARES_MAX - 1)
    )
    ledger = FakeLedger(five(spares=existing_spares))
    new_spares = (SpareEntry(NodeId(800), BANK_A), SpareEntry(NodeId(801), BANK_A))
    assert (
        try_change(ledger, make_change(ledger, (), (), new_spares)) is RejectReason.TOO_MANY_SPARES
    )
    assert try_change(ledger, make_change(ledger, (), (), new_spares[:1])) is None


def test_second_change_in_block_is_refused() -> None:
    ledger = FakeLedger(five())
    changes = (
        make_change(ledger, (1,)),
        make_activation(ledger, 0, 100),
        make_change(ledger, (2,)),
    )
    outcomes = ledger.execute(*changes, ledger.build_issue(ledger.root(BANK_A), 5))
    closing = RejectReason.EPOCH_CLOSING
    assert [rejection_reason(outcome) for outcome in outcomes] == [None, closing, closing, None]
    assert (read_membership(ledger).epoch, member_ids(ledger)) == (1, [0, 2, 3, 4])


def test_refused_change_leaves_epoch_open() -> None:
    ledger = FakeLedger(five())
    outcomes = ledger.execute(make_change(ledger, (77,)), make_change(ledger, (1,)))
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        RejectReason.UNKNOWN_MEMBER,
        None,
    ]


def test_epoch_count_is_limited() -> None:
    ledger = FakeLedger(five())
    near_limit = replace(read_membership(ledger), epoch=bounds.EPOCHS_PROVEN_MAX - 1)
    ledger.records[MEMBERS_KEY] = MEMBERSHIP.encode(near_limit)
    assert try_change(ledger, make_activation(ledger, 0, 100)) is None
    assert read_membership(ledger).epoch == bounds.EPOCHS_PROVEN_MAX
    assert (
        try_change(ledger, make_activation(ledger, 1, 200, BANK_B)) is RejectReason.TOO_MANY_EPOCHS
    )
    assert try_change(ledger, make_change(ledger, (4,))) is RejectReason.TOO_MANY_EPOCHS


def test_raft_network_allows_any_member_count_up_to_limit() -> None:
    ledger = FakeLedger(replace(five(), engine="raft"))
    remove_all = make_change(ledger, (0, 1, 2, 3, 4))
    assert try_change(ledger, remove_all) is RejectReason.MEMBER_COUNT
    assert try_change(ledger, make_change(ledger, (1, 2))) is None
    assert try_change(ledger, make_activation(ledger, 0, 100)) is None
    assert member_ids(ledger) == [3, 4, 100]
    assert try_change(ledger, make_change(ledger, (3,))) is None
    assert try_change(ledger, make_change(ledger, (4,))) is None
    assert (read_membership(ledger).epoch, member_ids(ledger)) == (4, [100])
    joining = tuple(make_member(300 + number) for number in range(bounds.MEMBERS_MAX))
    assert try_change(ledger, make_change(ledger, (), joining)) is RejectReason.MEMBER_COUNT
    assert try_change(ledger, make_change(ledger, (), joining[1:])) is None
    assert len(member_ids(ledger)) == bounds.MEMBERS_MAX


@pytest.mark.parametrize("engine", ["pbft", "raft"])
@pytest.mark.parametrize("count", [1, 2, 3, 4])
def test_genesis_creates_membership_record(count: int, engine: EngineName) -> None:
    ledger = FakeLedger(replace(five(count), engine=engine))
    current = read_membership(ledger)
    assert (current.epoch, current.governor, member_ids(ledger), current.retired) == (
        0,
        1,
        list(range(count)),
        (),
    )
