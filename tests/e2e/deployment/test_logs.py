"""Every line of a real node's log is one JSON object, and a single search finds a payment's
outcome.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from localnet.bulk_client import load_root_signer
from localnet.network import LocalNetwork
from tallystick import Rejected, Settled, Wallet, request_id

NODE = "bank-a"


@pytest.fixture
def single_node_network(tmp_path: Path) -> Iterator[LocalNetwork]:
    """A network with a single validator."""
    network = LocalNetwork.init(tmp_path / "network", members=1)
    try:
        network.start(NODE, "--json")
        network.wait_ready(NODE)
        yield network
    finally:
        network.stop()


def open_wallet(network: LocalNetwork, participant: str) -> Wallet:
    signer = load_root_signer(network, participant)
    return Wallet(network.folder, signer, token=network.token(participant))


async def test_payment_outcome_can_be_found_in_log_by_request_id(
    single_node_network: LocalNetwork,
) -> None:
    async with (
        open_wallet(single_node_network, "central-bank") as issuer,
        open_wallet(single_node_network, NODE) as bank,
    ):
        with request_id("order-4711"):
            assert isinstance(await issuer.issue(bank.account, "4.00", "USD"), Settled)
        rejection = await bank.pay(issuer.account, "5.00", "USD")
        assert isinstance(rejection, Rejected)
    single_node_network.stop()
    lines: list[dict[str, Any]] = [
        json.loads(line)
        for line in (single_node_network.node_folder(NODE) / "node.log").read_text().splitlines()
    ]
    (issue_line,) = (line for line in lines if line.get("request_id") == "order-4711")
    assert (issue_line["event"], issue_line["outcome"]) == ("submitted", "settled")
    (rejection_line,) = (line for line in lines if line.get("request_id") == rejection.request_id)
    assert (rejection_line["outcome"], rejection_line["why"]) == ("rejected", "INSUFFICIENT_FUNDS")
    assert rejection_line["id"] == rejection.reference.id.hex()
    assert rejection_line["height"] == rejection.height
