"""An overloaded node refuses only the current request, and never reports a settled payment as not
accepted.
"""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec import msgpack

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION, body_id
from tests.security.api_harness import OTHER, OWN, NodeApiHarness, refused_answer, signed_transfer
from tests.security.raw_client import Reply

MSGPACK = "application/msgpack"
QUOTA = 10


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path, transactions_per_s=QUOTA) as running:
        yield running


def make_transfers(count: int, first: int = 100) -> list[bytes]:
    return [signed_transfer(OWN, OTHER, number) for number in range(first, first + count)]


def get_result_states(reply: Reply) -> list[tuple[str, str | None]]:
    assert reply.status == 200, reply.body
    return [(result["state"], result["reason"]) for result in reply.document["results"]]


def spend_quota(harness: NodeApiHarness, token: str) -> None:
    assert harness.edge.submit(token, *make_transfers(QUOTA)).status == 200


def simulate_overload(harness: NodeApiHarness, token: str) -> None:
    harness.node.answers[harness.settled] = refused_answer(harness.settled, RejectReason.OVERLOADED)


def simulate_not_ready(harness: NodeApiHarness, token: str) -> None:
    harness.node.refusal = Refused(RejectReason.NOT_READY)


@pytest.mark.parametrize("no_room", [spend_quota, simulate_overload, simulate_not_ready])
def test_settled_payment_is_final_despite_overload(
    harness: NodeApiHarness, no_room: Callable[[NodeApiHarness, str], None]
) -> None:
    token = harness.issuer.token("submit", 2)
    no_room(harness, token)
    (result,) = harness.edge.submit(token, harness.settled).document["results"]
    assert (result["state"], result["reason"]) == ("final", None)
    assert result["receipt"]["outcome"]["status"] == "SETTLED"
    rows, bundles = msgpack.decode(
        harness.edge.post(msgpack.encode([3, 0, [harness.settled]]), token, MSGPACK).body
    )
    assert (rows, len(bundles)) == ([[3, body_id(harness.settled), 0, 1, 0]], 1)


def test_exhausted_quota_response_reports_state_of_each_transaction(
    harness: NodeApiHarness,
) -> None:
    token = harness.issuer.token("submit", 2)
    spend_quota(harness, token)
    pending, fresh, foreign = (*make_transfers(2, 200), signed_transfer(OTHER, OWN, 300))
    pending_transaction = TRANSACTION.decode(pending)
    harness.waiting.add((pending_transaction.account, pending_transaction.id))
    reply = harness.edge.submit(token, harness.settled, pending, fresh, foreign, b"\x01")
    assert get_result_states(reply) == [
        ("final", None),
        ("pending", None),
        ("refused", "QUOTA_SPENT"),
        ("refused", "FOREIGN_ACCOUNT"),
        ("refused", "QUOTA_SPENT"),
    ]
    assert [result["retryable"] for result in reply.document["results"]] == [False] * 2 + [
        True,
        False,
        True,
    ]
    assert (
        reply.document["results"][2]["detail"]
        == "The rate limit was exceeded. Submit the same bytes again."
    )


def test_different_transaction_with_used_id_is_not_reported_final(harness: NodeApiHarness) -> None:
    token = harness.issuer.token("submit", 2)
    spend_quota(harness, token)
    rival = harness.edge.submit(token, signed_transfer(OWN, OWN, 1))
    assert (rival.status, rival.code) == (429, "QUOTA_SPENT")


def test_duplicate_lookups_have_separate_quota(harness: NodeApiHarness) -> None:
    token = harness.issuer.token("submit", 2)
    spend_quota(harness, token)
    replies = [harness.edge.submit(token, harness.settled) for _ in range(QUOTA + 1)]
    assert [reply.status for reply in replies] == [200] * QUOTA + [429]
    assert "Nothing in this request was accepted" in replies[-1].document["detail"]


def test_request_larger_than_quota_is_not_retryable(
    harness: NodeApiHarness,
) -> None:
    token = harness.issuer.token("submit", 2)
    reply = harness.edge.submit(token, *make_transfers(QUOTA + 1))
    assert (reply.status, reply.code) == (413, "OVERSIZED")
    assert reply.document["retryable"] is False
    assert (reply.document["transactions_max"], reply.document["transactions"]) == (
        QUOTA,
        QUOTA + 1,
    )
    assert "retry-after" not in reply.headers
    assert harness.node.submissions == []
    assert harness.edge.submit(token, *make_transfers(QUOTA)).status == 200


def test_msgpack_request_over_quota_is_partly_accepted(harness: NodeApiHarness) -> None:
    """Released wallets send batches of 500 regardless of the quota, and resubmit those refused with
    QUOTA_SPENT.
    """
    token, transfers, rounds = harness.issuer.token("submit", 2), make_transfers(3 * QUOTA - 1), 0
    while transfers:
        reply = harness.edge.post(msgpack.encode([1, 0, transfers]), token, MSGPACK)
        assert reply.status == 200
        exceeds_quota = len(transfers) > QUOTA
        assert reply.headers.get("tallystick-transactions-max") == (
            str(QUOTA) if exceeds_quota else None
        )
        rows, _ = msgpack.decode(reply.body)
        remaining = [raw for raw, row in zip(transfers, rows, strict=True) if row[0] == 0]
        assert {row[2] for row in rows if row[0] == 0} <= {RejectReason.QUOTA_SPENT.number}
        assert len(transfers) - len(remaining) == min(QUOTA, len(transfers))
        transfers, rounds = remaining, rounds + 1
        harness.clock.ms += 1_001
    assert rounds == 3


def test_compact_response_lists_each_batch_once(harness: NodeApiHarness) -> None:
    token, transfers = harness.issuer.token("submit", 2), make_transfers(3)
    ids = tuple(body_id(raw) for raw in transfers)
    for raw in transfers:
        refusal = refused_answer(raw, RejectReason.OVERLOADED)
        harness.node.answers[raw] = type(refusal)(
            "accepted",
            refusal.body_id,
            holders=((0, b"\x01"), (2, b"\x02")),
            batch=b"\x0b",
            siblings=ids,
        )
    full_response = harness.edge.submit(token, *transfers).document
    assert "batches" not in full_response
    assert all(
        result["siblings"] == [sibling_id.hex() for sibling_id in ids]
        for result in full_response["results"]
    )
    body = json.dumps({"transactions": [raw.hex() for raw in transfers]}).encode()
    path, headers = "/v1/transactions?batches=", {"Content-Type": "application/json"}
    compact_response = harness.edge.call("POST", path + "once", body, token, headers).document
    holders = [{"node": 0, "signature": "01"}, {"node": 2, "signature": "02"}]
    assert compact_response["batches"] == [
        {"batch": "0b", "holders": holders, "siblings": [sibling_id.hex() for sibling_id in ids]}
    ]
    assert [
        (result["batch"], result["holders"], result["siblings"])
        for result in compact_response["results"]
    ] == [("0b", [], [])] * 3
    invalid_reply = harness.edge.call("POST", path + "never", body, token, headers)
    assert (invalid_reply.status, invalid_reply.code) == (400, "BAD_REQUEST")


def test_oversized_request_is_refused_even_if_partly_settled(harness: NodeApiHarness) -> None:
    """Otherwise a client that resubmits the same batch would never learn of the limit."""
    reply = harness.edge.submit(
        harness.issuer.token("submit", 2), harness.settled, *make_transfers(QUOTA)
    )
    assert (reply.status, reply.document["transactions_max"]) == (413, QUOTA)
