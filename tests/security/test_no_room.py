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
from tests.security.edge import Reply
from tests.security.stage import OTHER, OWN, Stage, refused, transfer_of

MSGPACK = "application/msgpack"
QUOTA = 10


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Stage]:
    with Stage(tmp_path, transactions_per_s=QUOTA) as stage:
        yield stage


def new(count: int, first: int = 100) -> list[bytes]:
    return [transfer_of(OWN, OTHER, number) for number in range(first, first + count)]


def states(reply: Reply) -> list[tuple[str, str | None]]:
    assert reply.status == 200, reply.body
    return [(each["state"], each["reason"]) for each in reply.document["results"]]


def spend_quota(stage: Stage, token: str) -> None:
    assert stage.edge.submit(token, *new(QUOTA)).status == 200


def fill(stage: Stage, token: str) -> None:
    stage.node.answers[stage.settled] = refused(stage.settled, RejectReason.OVERLOADED)


def stop(stage: Stage, token: str) -> None:
    stage.node.refusal = Refused(RejectReason.NOT_READY)


@pytest.mark.parametrize("no_room", [spend_quota, fill, stop])
def test_what_has_settled_is_final_whatever_there_is_room_for(
    stage: Stage, no_room: Callable[[Stage, str], None]
) -> None:
    token = stage.issuer.token("submit", 2)
    no_room(stage, token)
    (result,) = stage.edge.submit(token, stage.settled).document["results"]
    assert (result["state"], result["reason"]) == ("final", None)
    assert result["receipt"]["outcome"]["status"] == "SETTLED"
    rows, bundles = msgpack.decode(
        stage.edge.post(msgpack.encode([3, 0, [stage.settled]]), token, MSGPACK).body
    )
    assert (rows, len(bundles)) == ([[3, body_id(stage.settled), 0, 1, 0]], 1)


def test_among_new_ones_each_is_told_as_it_stands(stage: Stage) -> None:
    token = stage.issuer.token("submit", 2)
    spend_quota(stage, token)
    waiting, fresh, foreign = (*new(2, 200), transfer_of(OTHER, OWN, 300))
    seen = TRANSACTION.decode(waiting)
    stage.waiting.add((seen.account, seen.id))
    reply = stage.edge.submit(token, stage.settled, waiting, fresh, foreign, b"\x01")
    assert states(reply) == [
        ("final", None),
        ("pending", None),
        ("refused", "QUOTA_SPENT"),
        ("refused", "FOREIGN_ACCOUNT"),
        ("refused", "QUOTA_SPENT"),
    ]
    assert [each["retryable"] for each in reply.document["results"]] == [False] * 2 + [
        True,
        False,
        True,
    ]
    assert (
        reply.document["results"][2]["detail"]
        == "The rate limit was exceeded. Submit the same bytes again."
    )


def test_another_digest_under_a_used_id_is_not_taken_for_the_settled_one(stage: Stage) -> None:
    token = stage.issuer.token("submit", 2)
    spend_quota(stage, token)
    rival = stage.edge.submit(token, transfer_of(OWN, OWN, 1))
    assert (rival.status, rival.code) == (429, "QUOTA_SPENT")


def test_looking_up_has_a_quota_of_its_own(stage: Stage) -> None:
    token = stage.issuer.token("submit", 2)
    spend_quota(stage, token)
    replies = [stage.edge.submit(token, stage.settled) for _ in range(QUOTA + 1)]
    assert [reply.status for reply in replies] == [200] * QUOTA + [429]
    assert "Nothing in this request was accepted" in replies[-1].document["detail"]


def test_a_request_that_no_quota_ever_lets_pass_is_refused_for_good_with_the_limit(
    stage: Stage,
) -> None:
    token = stage.issuer.token("submit", 2)
    over = stage.edge.submit(token, *new(QUOTA + 1))
    assert (over.status, over.code) == (413, "OVERSIZED")
    assert over.document["retryable"] is False
    assert (over.document["transactions_max"], over.document["transactions"]) == (QUOTA, QUOTA + 1)
    assert "retry-after" not in over.headers
    assert stage.node.seen == []
    assert stage.edge.submit(token, *new(QUOTA)).status == 200


def test_the_binary_twin_takes_of_such_a_request_what_fits(stage: Stage) -> None:
    """Released wallets send batches of 500 regardless of the quota, and resubmit those refused with
    QUOTA_SPENT.
    """
    token, raws, rounds = stage.issuer.token("submit", 2), new(3 * QUOTA - 1), 0
    while raws:
        reply = stage.edge.post(msgpack.encode([1, 0, raws]), token, MSGPACK)
        assert reply.status == 200
        many = len(raws) > QUOTA
        assert reply.headers.get("tallystick-transactions-max") == (str(QUOTA) if many else None)
        rows, _ = msgpack.decode(reply.body)
        left = [raw for raw, row in zip(raws, rows, strict=True) if row[0] == 0]
        assert {row[2] for row in rows if row[0] == 0} <= {RejectReason.QUOTA_SPENT.number}
        assert len(raws) - len(left) == min(QUOTA, len(raws))
        raws, rounds = left, rounds + 1
        stage.clock.ms += 1_001
    assert rounds == 3


def test_each_batch_stands_once_for_whoever_asks_for_that(stage: Stage) -> None:
    token, raws = stage.issuer.token("submit", 2), new(3)
    ids = tuple(body_id(raw) for raw in raws)
    for raw in raws:
        held = refused(raw, RejectReason.OVERLOADED)
        stage.node.answers[raw] = type(held)(
            "accepted",
            held.body_id,
            holders=((0, b"\x01"), (2, b"\x02")),
            batch=b"\x0b",
            siblings=ids,
        )
    long = stage.edge.submit(token, *raws).document
    assert "batches" not in long
    assert all(each["siblings"] == [name.hex() for name in ids] for each in long["results"])
    body = json.dumps({"transactions": [raw.hex() for raw in raws]}).encode()
    path, headers = "/v1/transactions?batches=", {"Content-Type": "application/json"}
    short = stage.edge.call("POST", path + "once", body, token, headers).document
    holders = [{"node": 0, "signature": "01"}, {"node": 2, "signature": "02"}]
    assert short["batches"] == [
        {"batch": "0b", "holders": holders, "siblings": [name.hex() for name in ids]}
    ]
    assert [(each["batch"], each["holders"], each["siblings"]) for each in short["results"]] == [
        ("0b", [], [])
    ] * 3
    wrong = stage.edge.call("POST", path + "never", body, token, headers)
    assert (wrong.status, wrong.code) == (400, "BAD_REQUEST")


def test_too_many_are_refused_whole_also_if_some_have_settled(stage: Stage) -> None:
    """Otherwise a client that resubmits the same batch would never learn of the limit."""
    over = stage.edge.submit(stage.issuer.token("submit", 2), stage.settled, *new(QUOTA))
    assert (over.status, over.document["transactions_max"]) == (413, QUOTA)
