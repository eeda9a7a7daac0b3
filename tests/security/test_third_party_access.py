"""A third bank learns nothing about a payment between two other banks, through any route."""

from collections.abc import Iterator

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tests.security.api_harness import NETWORK, OWN, NodeApiHarness
from tests.unit.node.core.replica_network import ReplicaNetwork

PAYER, THIRD = 0, 2


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path_factory.mktemp("member")) as harness:
        yield harness


@pytest.mark.parametrize("query", ["digest", "body_id"])
def test_digest_query_does_not_leak_digest_to_third_bank(
    member: NodeApiHarness, query: str
) -> None:
    settled = TRANSACTION.decode(member.settled)
    path = f"/v1/receipts/{OWN.hex()}/{settled.id.hex()}?{query}={'00' * 32}"
    reply = member.edge.call("GET", path, token=member.issuer.token("read:own", 4))
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    assert NETWORK.digest(settled).hex() not in reply.body.decode()


@pytest.mark.parametrize("route", ["receipts", "transactions"])
def test_third_bank_cannot_tell_whether_id_is_used(member: NodeApiHarness, route: str) -> None:
    """Ids may be easy to guess, such as an invoice number or a salary month."""

    def fetch_as(id_: bytes, participant: int) -> tuple[int, bytes]:
        token = member.issuer.token("read:own", participant)
        path, headers = f"/v1/{route}/{OWN.hex()}/{id_.hex()}", {"X-Request-Id": "the-same"}
        reply = member.edge.call("GET", path, token=token, headers=headers)
        return reply.status, reply.body

    used_id, unused_id = TRANSACTION.decode(member.settled).id, b"\xee" * 32
    assert fetch_as(used_id, 4) == fetch_as(unused_id, 4)
    assert (fetch_as(used_id, 2)[0], fetch_as(unused_id, 2)[0]) == (200, 404), (
        "its own bank is told"
    )


@pytest.fixture
def replicas() -> ReplicaNetwork:
    replicas = ReplicaNetwork()
    replicas.submit_one(0, replicas.issue())
    return replicas


def is_refused_as_foreign(replicas: ReplicaNetwork, raw: bytes) -> bool:
    (answer,) = replicas.replies[replicas.submit(0, raw, participant=THIRD)]
    return (answer.state, answer.reason) == ("refused", RejectReason.FOREIGN_ACCOUNT)


def test_resubmitting_another_banks_settled_payment_is_refused(replicas: ReplicaNetwork) -> None:
    raw = replicas.pay(PAYER)
    assert replicas.submit_one(0, raw).state == "final"
    assert is_refused_as_foreign(replicas, raw)
    (payer_answer,) = replicas.replies[replicas.submit(0, raw, participant=PAYER)]
    assert payer_answer.state == "final"


def test_resubmitting_another_banks_pending_payment_is_refused(replicas: ReplicaNetwork) -> None:
    replicas.cut = {(sender, receiver) for sender in range(4) for receiver in range(4)}
    raw = replicas.pay(PAYER)
    submission = replicas.submit(0, raw, participant=PAYER)
    assert submission not in replicas.replies
    assert is_refused_as_foreign(replicas, raw)
    is_pending = replicas.get_replica(0).pool.has_key
    transaction = TRANSACTION.decode(raw)
    assert is_pending(transaction.account + transaction.id), "its payer is still told that it waits"
