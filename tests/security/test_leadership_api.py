"""Quorum reads and leadership transfer over HTTP: authorization, responses and logging."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from tallystick.contracts.protocol_levels import LEVELS, NEWEST, level_digest
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tests.security.api_harness import OWN, NodeApiHarness

HAND_OVER = "/v1/operations/hand-over"


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path) as running:
        yield running


def list_read_paths(harness: NodeApiHarness) -> tuple[str, ...]:
    settled = TRANSACTION.decode(harness.settled)
    pair = f"{OWN.hex()}/{settled.id.hex()}"
    return (
        f"/v1/receipts/{pair}",
        f"/v1/transactions/{pair}",
        f"/v1/accounts/{OWN.hex()}",
        "/v1/blocks/1",
    )


@pytest.mark.parametrize("number", range(4))
def test_read_routes_support_quorum_reads(harness: NodeApiHarness, number: int) -> None:
    path, token = list_read_paths(harness)[number], harness.issuer.token("read:all")
    assert harness.edge.call("GET", path, token=token).status == 200
    assert harness.edge.call("GET", f"{path}?read=local", token=token).status == 200
    assert harness.leadership.reads == 0
    assert harness.edge.call("GET", f"{path}?read=quorum", token=token).status == 200
    assert harness.leadership.reads == 1
    reply = harness.edge.call("GET", f"{path}?read=maybe", token=token)
    assert (reply.status, reply.code) == (400, "BAD_REQUEST")


def test_unconfirmed_quorum_read_returns_503(harness: NodeApiHarness) -> None:
    harness.leadership.refusal = RejectReason.NOT_CONFIRMED
    for path in list_read_paths(harness):
        reply = harness.edge.call(
            "GET", f"{path}?read=quorum", token=harness.issuer.token("read:all")
        )
        assert (reply.status, reply.code) == (503, "NOT_CONFIRMED")
        assert b"balances" not in reply.body


def test_unauthorized_request_triggers_no_quorum_read(harness: NodeApiHarness) -> None:
    path = f"{list_read_paths(harness)[2]}?read=quorum"
    assert harness.edge.call("GET", path, token=harness.issuer.token("submit", 2)).status == 403
    assert harness.edge.call("GET", path).status == 401
    assert harness.leadership.reads == 0


def test_observer_refuses_quorum_reads(tmp_path: Path) -> None:
    with NodeApiHarness(tmp_path, observer=True) as harness:
        reply = harness.edge.call(
            "GET",
            f"{list_read_paths(harness)[2]}?read=quorum",
            token=harness.issuer.token("read:all"),
        )
        assert (reply.status, reply.code) == (400, "BAD_REQUEST")


@pytest.mark.parametrize(
    ("query", "status", "to"),
    [
        ("", 200, None),
        ("?to=1", 200, 1),
        ("?to=0", 400, None),  # the node itself
        ("?to=77", 400, None),
        ("?to=-1", 400, None),
        ("?to=%D9%A1", 400, None),  # a non-ASCII digit
        ("?to=" + "1" * 5_000, 400, None),
    ],
)
def test_leadership_transfer_validates_target(
    harness: NodeApiHarness, query: str, status: int, to: int | None
) -> None:
    token = harness.issuer.token("operate")
    reply = harness.edge.call("POST", HAND_OVER + query, token=token)
    assert reply.status == status, reply.body
    assert harness.leadership.handed_to == (
        [] if status != 200 else [None if to is None else NodeId(to)]
    )


def test_leadership_transfer_on_follower_returns_not_leader(harness: NodeApiHarness) -> None:
    harness.leadership.refusal = RejectReason.NOT_LEADER
    reply = harness.edge.call("POST", HAND_OVER, token=harness.issuer.token("operate"))
    assert (reply.status, reply.code) == (409, "NOT_LEADER")


@pytest.mark.control(
    "PCI 10.2.1.2", "operator actions on a running node are logged with the operator's name"
)
def test_leadership_transfer_is_logged_with_principal_and_outcome(harness: NodeApiHarness) -> None:
    with structlog.testing.capture_logs() as log_entries:
        harness.edge.call("POST", HAND_OVER + "?to=1", token=harness.issuer.token("operate"))
        harness.leadership.refusal = RejectReason.NOT_LEADER
        harness.edge.call("POST", HAND_OVER, token=harness.issuer.token("operate"))
        harness.edge.call("POST", HAND_OVER, token=harness.issuer.token("read:all"))
    operations = [
        (entry["operation"], entry["principal"], entry["outcome"])
        for entry in log_entries
        if entry["event"] == "operation"
    ]
    assert operations == [
        ("hand-over", "token:tester", "done"),
        ("hand-over", "token:tester", "NOT_LEADER"),
    ]


@pytest.mark.parametrize(
    ("scope", "bank", "query", "status"),
    [
        ("operate", None, "?level=2", 200),
        ("submit", 1, "?level=2", 200),  # the governor's token
        ("submit", None, "?level=2", 200),  # a token for all banks
        ("submit", 2, "?level=2", 403),
        ("operate", None, "", 400),
        ("operate", None, "?level=999", 400),
        ("operate", None, "?level=%D9%A2", 400),  # a non-ASCII digit
        ("operate", None, "?level=" + "2" * 5_000, 400),
    ],
)
def test_upgrade_readiness_is_signed_only_for_operator_or_governor(
    harness: NodeApiHarness, scope: str, bank: int | None, query: str, status: int
) -> None:
    reply = harness.edge.call(
        "POST", f"/v1/operations/ready{query}", token=harness.issuer.token(scope, bank)
    )
    assert reply.status == status, reply.body
    if status == 200:
        assert reply.document["meaning"] == level_digest(LEVELS[2]).hex()


def test_customer_of_governor_bank_cannot_get_readiness_signature(harness: NodeApiHarness) -> None:
    governor = harness.parts.network.genesis.governor
    token = harness.issuer.token("submit read:accounts", governor, accounts=["ab" * 20])
    assert harness.edge.call("POST", "/v1/operations/ready?level=2", token=token).status == 403


def test_readiness_for_unknown_level_advises_upgrade(harness: NodeApiHarness) -> None:
    token = harness.issuer.token("operate")
    reply = harness.edge.call("POST", f"/v1/operations/ready?level={NEWEST + 1}", token=token)
    assert (reply.code, "Install a newer version" in reply.document["detail"]) == (
        "WRONG_LEVEL",
        True,
    )
