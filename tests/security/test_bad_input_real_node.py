"""Runs the table of invalid input against a real node, to confirm that it responds like the
fakes.
"""

from collections.abc import Iterator

import pytest
from msgspec import msgpack

from localnet.waiting import wait_until
from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.proofs.receipts import BUNDLE, build_receipt
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.network.wire.transactions.codec import TRANSACTION, body_id
from tests.security.bad_inputs import (
    all_cases,
    check_all_cases,
    encode_valid_transfer,
    get_reason_code,
)
from tests.security.real_node import RealNetwork


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealNetwork]:
    with RealNetwork(tmp_path_factory.mktemp("network")) as network:
        reply = network.edge.submit(
            network.token("central-bank"), network.build_issue(1_000_000), wait="final"
        )
        assert reply.status == 200, reply.body
        assert get_reason_code(reply) is None
        yield network


def test_real_node_returns_expected_code_for_each_case(network: RealNetwork) -> None:
    target = network.build_target()
    assert len(all_cases(target)) == 39
    assert check_all_cases(target) == []


def test_settled_receipt_is_visible_only_to_parties_and_supervisor(network: RealNetwork) -> None:
    raw = encode_valid_transfer(network.build_target(), 100)
    network.edge.submit(network.token("bank-a"), raw, wait="final")
    transaction = TRANSACTION.decode(raw)
    payment_path = f"{transaction.account.hex()}/{transaction.id.hex()}"
    for bank in ("bank-a", "bank-b", "regulator"):
        reply = network.edge.call("GET", f"/v1/receipts/{payment_path}", token=network.token(bank))
        verdict = verify_receipt(receipt_from_document(reply.document), network.network.genesis)
        assert verdict.ok
    by_body = f"/v1/receipts/{payment_path}?body_id={body_id(raw).hex()}"
    assert network.edge.call("GET", by_body, token=network.token("bank-a")).status == 200
    state = network.edge.call(
        "GET", f"/v1/transactions/{payment_path}", token=network.token("bank-a")
    )
    assert (state.document["state"], state.document["status"]) == ("final", "settled")
    unrelated_reply = network.edge.call(
        "GET", f"/v1/receipts/{payment_path}", token=network.token("central-bank")
    )
    assert (unrelated_reply.status, unrelated_reply.code) == (403, "FOREIGN_ACCOUNT")


def test_account_response_includes_proof_and_remaining_limit(network: RealNetwork) -> None:
    path = f"/v1/accounts/{network.root_account(2).hex()}"
    document = network.edge.call("GET", path, token=network.token("bank-a")).document
    (usd,) = (entry for entry in document["headroom"] if entry["asset"] == "USD")
    assert usd["limit_minor"] - usd["sent_minor"] >= usd["headroom_minor"]
    assert document["balances"][0]["amount_minor"] == 1_000_000 - usd["sent_minor"]
    assert document["proof"]["block"]["header"]["height"] == document["height"]
    assert network.edge.call("GET", path, token=network.token("bank-b")).code == "FOREIGN_ACCOUNT"


def test_msgpack_response_bundles_verify(network: RealNetwork) -> None:
    raws = [encode_valid_transfer(network.build_target(), number) for number in range(200, 250)]
    reply = network.edge.post(
        msgpack.encode([3, 10_000, raws]), network.token("bank-a"), "application/msgpack"
    )
    rows, bundles = msgpack.decode(reply.body)
    assert {row[0] for row in rows} == {3}
    items = [
        (decoded.block, item) for decoded in map(BUNDLE.decode, bundles) for item in decoded.items
    ]
    bodies = {body_id(raw): raw for raw in raws}
    assert len(items) == len(raws)
    for block, item in items:
        receipt = build_receipt(bodies[item.outcome.body_id], block, item)  # type: ignore[index]
        assert verify_receipt(receipt, network.network.genesis).ok


def test_observer_matches_validator_and_is_read_only(network: RealNetwork) -> None:
    edge = network.start_observer()
    validator_status = network.edge.call(
        "GET", "/v1/status", token=network.token("regulator")
    ).document

    def fetch_current_status() -> dict | None:
        status = edge.call("GET", "/v1/status", token=network.token("regulator")).document
        return status if status["height"] >= validator_status["height"] else None

    status = wait_until(fetch_current_status, "the observer is behind")
    assert status["role"] == "observer"
    assert status["audit"]["blocks_executed"] == status["height"] >= validator_status["height"]
    assert status["audit"]["divergence"] is None
    blocks = [
        server.call(
            "GET", f"/v1/blocks/{validator_status['height']}", token=network.token("regulator")
        ).document
        for server in (edge, network.edge)
    ]
    assert blocks[0] == blocks[1]
    assert (
        edge.submit(
            network.token("bank-a"), encode_valid_transfer(network.build_target(), 300)
        ).status
        == 404
    )
    assert edge.call("GET", "/v1/status", token=network.token("bank-a")).code == "FORBIDDEN"


def test_validator_is_ready_and_reports_metrics(network: RealNetwork) -> None:
    assert network.edge.call("GET", "/readyz").document == {"ready": True, "missing": []}
    text = network.edge.call("GET", "/metrics", token=network.token("regulator")).body.decode()
    samples = dict(
        line.rsplit(" ", 1) for line in text.splitlines() if line and not line.startswith("#")
    )
    assert float(samples["tallystick_settled_total"]) >= 1
    assert float(samples["tallystick_checked_total"]) >= 1
    assert float(samples["tallystick_halted"]) == 0
