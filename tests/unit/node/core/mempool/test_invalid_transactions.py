"""Tests in which a malicious validator forwards transactions that the HTTP API would refuse.

No such transaction is stored, acknowledged or ordered. A transaction that only the ledger can
evaluate gets a receipt. All nodes keep working.
"""

from typing import cast

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire import bounds
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import AccountId, BodyId, NodeId
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import body_id, decode, encode
from tallystick.network.wire.vote_signing import batch_digest, build_batch_ack_message
from tallystick.node.core.events import InvalidBody, Wait
from tallystick.node.core.mempool.pool import PEER_PENDING_MAX
from tallystick.node.core.messages import BODY_MESSAGE, Forward, Held
from tests.security.bad_inputs import (
    InvalidTransaction,
    Target,
    bad_envelope_cases,
    bad_field_cases,
    bad_signature_cases,
    build_open_account,
    malformed_cases,
)
from tests.security.edge import RawHttpsClient
from tests.sim.crypto import derive_spend_key
from tests.unit.node.core.lab import ReplicaNetwork

HOSTILE = 3


@pytest.fixture
def lab() -> ReplicaNetwork:
    lab = ReplicaNetwork()
    lab.submit_one(0, lab.issue())
    lab.sent.clear()
    return lab


def build_target(lab: ReplicaNetwork) -> Target:
    """Return a `Target` without an HTTP endpoint, because these tests use the peer protocol."""
    return Target(
        edge=cast(RawHttpsClient, None),
        token="",
        chain=lab.purse.chain,
        digest=lab.purse.digest,
        payer=lab.root(0),
        payer_key=derive_spend_key(0),
        creditor=lab.root(1),
        foreign=lab.root(2),
        foreign_key=derive_spend_key(2),
        now_ms=lab.now_ms,
        max_validity_ms=lab.genesis.parameters.max_validity_ms,
    )


def build_cases(lab: ReplicaNetwork) -> list[InvalidTransaction]:
    case_target = build_target(lab)
    return [
        *malformed_cases(case_target),
        *bad_field_cases(case_target),
        *bad_envelope_cases(case_target),
        *bad_signature_cases(case_target),
    ]


CASE_NAMES = [case.name for case in build_cases(ReplicaNetwork())]


def acknowledged_batches(lab: ReplicaNetwork, node: int) -> list[bytes]:
    return [message.batch for message in lab.sent_body_messages(node) if isinstance(message, Held)]


def assert_network_healthy(lab: ReplicaNetwork, height: int = 2) -> None:
    """Assert that no node halted, all nodes are at `height`, and the next payment settles."""
    lab.advance_time(300)
    assert [box.halted for box in lab.nodes.values()] == [None] * 4
    assert lab.heights() == [height] * 4
    assert lab.submit_one(1, lab.pay()).state == "final"
    assert lab.heights() == [height + 1] * 4


@pytest.mark.parametrize("name", CASE_NAMES)
def test_batch_with_invalid_transaction_is_dropped(lab: ReplicaNetwork, name: str) -> None:
    case = next(candidate for candidate in build_cases(lab) if candidate.name == name)
    valid = lab.pay()
    if len(case.raw) <= bounds.TRANSACTION_BYTES_MAX:
        lab.deliver_bodies(HOSTILE, 1, Forward((valid, case.raw)))
    else:
        payload = b"\x92\x01\x91\xc5" + len(case.raw).to_bytes(2, "big") + case.raw
        lab.deliver_frame(HOSTILE, 1, Channel.BODIES, payload)
    core = lab.get_replica(1)
    assert body_id(case.raw) not in core.pool
    # a batch can arrive late, so expired entries are tolerated
    if case.codes != ("PAST_DEADLINE",):
        assert acknowledged_batches(lab, 1) == [], (
            "nobody signs for a batch with a bad transaction in it"
        )
    verdict = lab.bodies.check(case.raw)
    if "PAST_DEADLINE" not in case.codes and "TOO_FAR_DEADLINE" not in case.codes:
        assert isinstance(verdict, InvalidBody)
        assert verdict.reason.code in case.codes
        assert lab.get_node(1).find_traces("bad-bodies") or lab.get_node(1).find_traces(
            "peer-garbage"
        )
    new_blocks = lab.heights()[1] - 2
    assert_network_healthy(lab, 2 + new_blocks)


def test_case_table_has_at_least_30_cases() -> None:
    assert len(CASE_NAMES) >= 30


def test_expired_transaction_is_not_pooled_or_ordered(lab: ReplicaNetwork) -> None:
    raw = lab.pay(valid_until_ms=lab.get_replica(1).ledger.time_ms - 1)
    lab.deliver_bodies(HOSTILE, 1, Forward((raw,)))
    assert body_id(raw) not in lab.get_replica(1).pool
    assert_network_healthy(lab)


def test_transaction_with_far_future_deadline_is_not_pooled_or_acknowledged(
    lab: ReplicaNetwork,
) -> None:
    raw = lab.pay(valid_until_ms=lab.now_ms + 315_360_000_000)
    for node in (0, 1, 2):
        lab.deliver_bodies(HOSTILE, node, Forward((raw,)))
        assert body_id(raw) not in lab.get_replica(node).pool
        assert acknowledged_batches(lab, node) == []
    assert_network_healthy(lab)


def test_slightly_early_transaction_is_ordered_later(lab: ReplicaNetwork) -> None:
    """Because of clock skew, a transaction that one honest node admits may be too early for
    another. That node must neither drop it nor busy-loop.
    """
    validity_ms = lab.genesis.parameters.max_validity_ms
    raw = lab.pay(valid_until_ms=lab.get_replica(0).ledger.time_ms + validity_ms + 400)
    for node in (0, 1, 2):
        lab.deliver_bodies(HOSTILE, node, Forward((raw,)))
    core = lab.get_replica(0)
    assert body_id(raw) in core.pool
    assert (core.pool.proposable_count, core.pool.orderable_count) == (0, 0)
    assert lab.heights() == [2] * 4
    lab.advance_time(500)
    assert lab.heights() == [2] * 4, "nothing is owed, so no view ends and no empty block is made"
    assert lab.submit_one(1, lab.pay()).state == "final"
    assert lab.submit_one(1, lab.pay()).state == "final"
    assert is_id_used(lab, raw)


def is_id_used(lab: ReplicaNetwork, raw: bytes) -> bool:
    transaction = decode(raw)
    return lab.get_replica(2).reader.locate(transaction.account, transaction.id) is not None


def find_outcome(lab: ReplicaNetwork, raw: bytes) -> Outcome | None:
    """Search all blocks for the transaction and return its outcome, or None."""
    ledger = lab.get_replica(2).ledger
    for height in range(1, ledger.height + 1):
        record = ledger.block(height)
        if record is not None and raw in record.bodies:
            return OUTCOME.decode(record.outcomes[record.bodies.index(raw)])
    return None


def find_reason_code(lab: ReplicaNetwork, raw: bytes) -> str | None:
    outcome = find_outcome(lab, raw)
    if outcome is None:
        return None
    return BY_NUMBER[outcome.reason].code if outcome.reason else "SETTLED"


def forward_to_honest_nodes(lab: ReplicaNetwork, *transactions: bytes) -> None:
    for node in (0, 1, 2):
        lab.deliver_bodies(HOSTILE, node, Forward(transactions))


def test_payment_from_unknown_account_gets_receipt_without_consuming_id(
    lab: ReplicaNetwork,
) -> None:
    raw = lab.sign(lab.transfer(account=AccountId(b"\xee" * 20)), 0)
    forward_to_honest_nodes(lab, raw)
    assert find_reason_code(lab, raw) == "UNKNOWN_ACCOUNT"
    assert not is_id_used(lab, raw)
    assert_network_healthy(lab, 3)


def test_copy_signed_with_wrong_key_does_not_consume_digest_or_id(lab: ReplicaNetwork) -> None:
    """A malicious validator re-signs a transaction with its own key, and that copy is ordered
    first.
    """
    draft = lab.transfer()
    forged, genuine = lab.sign(draft, 99), lab.sign(draft, 0)
    forward_to_honest_nodes(lab, forged)
    assert find_reason_code(lab, forged) == "WRONG_KEYS"
    assert lab.submit_one(1, genuine).state == "final"
    assert find_reason_code(lab, genuine) == "SETTLED"


def test_payment_from_another_account_cannot_consume_id(lab: ReplicaNetwork) -> None:
    """An attacker who has seen the id first orders their own one-cent payment with it."""
    lab.submit_one(0, lab.pay(0, 2))
    draft = lab.transfer()
    attacker_payment, genuine = lab.pay(2, 1, 1, id=draft.id), lab.sign(draft, 0)
    forward_to_honest_nodes(lab, attacker_payment)
    assert find_reason_code(lab, attacker_payment) == "SETTLED"
    assert lab.submit_one(1, genuine).state == "final"
    assert find_reason_code(lab, genuine) == "SETTLED"


def test_extra_signature_is_rejected_with_receipt(lab: ReplicaNetwork) -> None:
    raw = lab.sign(lab.transfer(), 0, 99)
    forward_to_honest_nodes(lab, raw)
    assert find_reason_code(lab, raw) == "WRONG_KEYS"


def test_missing_signature_is_rejected_without_using_id(lab: ReplicaNetwork) -> None:
    open_account = encode(
        build_open_account(build_target(lab), 1, 2, derive_spend_key(50), derive_spend_key(51))
    )
    lab.submit_one(0, open_account)
    outcome = find_outcome(lab, open_account)
    assert outcome is not None
    joint_account = AccountId(outcome.opened)
    lab.submit_one(0, lab.sign(replace(lab.transfer(), creditor=joint_account), 0))
    draft = lab.transfer(account=joint_account)
    half_signed, fully_signed = lab.sign(draft, 50), lab.sign(draft, 50, 51)
    forward_to_honest_nodes(lab, half_signed)
    assert find_reason_code(lab, half_signed) == "WRONG_KEYS"
    forward_to_honest_nodes(lab, fully_signed)
    assert find_reason_code(lab, fully_signed) == "SETTLED"


def test_reused_id_is_rejected_with_receipt(lab: ReplicaNetwork) -> None:
    first = lab.pay()
    assert lab.submit_one(0, first).state == "final"
    conflicting = lab.sign(
        replace(decode(first), witnesses=(), valid_until_ms=lab.now_ms + 50_000), 0
    )
    forward_to_honest_nodes(lab, conflicting)
    assert find_reason_code(lab, conflicting) == "ID_TAKEN"
    assert find_reason_code(lab, first) == "SETTLED"


def test_other_account_can_use_same_id(lab: ReplicaNetwork) -> None:
    first = lab.transfer()
    assert lab.submit_one(0, lab.sign(first, 0)).state == "final"
    other_transfer = Transfer(
        **{
            field: getattr(first, field)
            for field in first.__struct_fields__
            if field not in ("account", "creditor", "witnesses")
        },
        account=lab.root(1),
        creditor=lab.root(2),
    )
    raw = lab.sign(other_transfer, 1)
    assert lab.submit_one(0, raw).state == "final"
    assert find_reason_code(lab, raw) == "SETTLED"


def test_duplicate_in_batch_settles_once(lab: ReplicaNetwork) -> None:
    raw = lab.pay()
    forward_to_honest_nodes(lab, raw, raw)
    assert find_reason_code(lab, raw) == "SETTLED"
    assert [list(box.store.scan(b"q")) for box in lab.nodes.values()] == [[]] * 4, (
        "no row is left over"
    )


def test_batch_above_peer_limit_is_not_acknowledged(lab: ReplicaNetwork) -> None:
    pool = lab.get_replica(1).pool
    pool._count_by_entry_node[NodeId(HOSTILE)] = PEER_PENDING_MAX - 1
    first, second = lab.pay(), lab.pay()
    lab.deliver_bodies(HOSTILE, 1, Forward((first, second)))
    assert acknowledged_batches(lab, 1) == []
    assert body_id(first) not in pool
    lab.deliver_bodies(HOSTILE, 1, Forward((first,)))
    assert len(acknowledged_batches(lab, 1)) == 1, "at the bound there is room for one"


@pytest.mark.parametrize(
    "payload", [b"", b"\x90", b"\xff" * 50, b"\x92\x09\x90", b"\x92\x01\x91\xc4\x01"]
)
def test_sender_of_malformed_frames_is_penalized(lab: ReplicaNetwork, payload: bytes) -> None:
    for channel in (Channel.BODIES, Channel.CONSENSUS, Channel.CATCH_UP):
        lab.deliver_frame(HOSTILE, 1, channel, payload)
    accused = [event.facts["peer"] for event in lab.get_node(1).find_traces("peer-garbage")]
    assert accused == [HOSTILE] * 3
    assert_network_healthy(lab)


def test_invalid_acknowledgement_does_not_count(lab: ReplicaNetwork) -> None:
    """Acknowledgements for another batch or with an invalid signature do not count. Acceptance
    requires f+1 valid ones.
    """
    lab.cut = {(a, b) for a in range(4) for b in range(4) if a != b}
    raw = lab.pay()
    token = lab.submit(1, raw, wait=Wait.ACCEPTED)
    batch = next(message for message in lab.sent_body_messages(1) if isinstance(message, Forward))
    digest = digest_forward(batch)
    for signature in (bytes(64), lab.keys.sign(HOSTILE, b"something else")):
        lab.deliver_bodies(HOSTILE, 1, Held(digest, signature))
        assert token not in lab.replies
    lab.deliver_bodies(
        HOSTILE, 1, Held(b"\x07" * 32, lab.keys.sign(HOSTILE, build_ack_message(lab, b"\x07" * 32)))
    )
    assert token not in lab.replies
    lab.deliver_bodies(
        HOSTILE, 1, Held(digest, lab.keys.sign(HOSTILE, build_ack_message(lab, digest)))
    )
    assert lab.replies[token][0].state == "accepted"
    assert {node for node, _ in lab.replies[token][0].holders} == {1, HOSTILE}


def digest_forward(forward: Forward) -> bytes:
    return batch_digest([BodyId(body_id(raw)) for raw in forward.bodies])


def build_ack_message(lab: ReplicaNetwork, digest: bytes) -> bytes:
    return build_batch_ack_message(lab.purse.chain, 0, digest)


def test_handcrafted_frame_matches_real_encoding(lab: ReplicaNetwork) -> None:
    """The oversized frame above is built manually. The same construction is accepted with a body
    exactly at the limit.
    """
    raw = bytes(bounds.TRANSACTION_BYTES_MAX)
    payload = b"\x93\x01\x91\xc5" + len(raw).to_bytes(2, "big") + raw + b"\xc3"
    assert BODY_MESSAGE.encode(Forward((raw,))) == payload
