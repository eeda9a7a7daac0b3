"""Every line of a real node's log is one JSON object, and a single search finds a payment's
outcome.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from localnet.bulk_client import keystore_signer
from localnet.network import LocalNetwork
from tallystick import Rejected, Settled, Wallet, request_id

NODE = "bank-a"


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[LocalNetwork]:
    """A network with a single validator."""
    network = LocalNetwork.init(tmp_path / "network", members=1)
    try:
        network.start(NODE, "--json")
        network.wait_ready(NODE)
        yield network
    finally:
        network.stop()


def wallet_of(network: LocalNetwork, participant: str) -> Wallet:
    signer = keystore_signer(network, participant)
    return Wallet(network.folder, signer, token=network.token(participant))


async def test_one_search_finds_what_became_of_a_payment(alone: LocalNetwork) -> None:
    async with wallet_of(alone, "central-bank") as mint, wallet_of(alone, NODE) as bank:
        with request_id("order-4711"):
            assert isinstance(await mint.issue(bank.account, "4.00", "USD"), Settled)
        too_much = await bank.pay(mint.account, "5.00", "USD")
        assert isinstance(too_much, Rejected)
    alone.stop()
    lines: list[dict[str, Any]] = [
        json.loads(line) for line in (alone.folder_of(NODE) / "node.log").read_text().splitlines()
    ]
    (issued,) = (line for line in lines if line.get("request_id") == "order-4711")
    assert (issued["event"], issued["outcome"]) == ("submitted", "settled")
    (refused,) = (line for line in lines if line.get("request_id") == too_much.request_id)
    assert (refused["outcome"], refused["why"]) == ("rejected", "INSUFFICIENT_FUNDS")
    assert refused["id"] == too_much.reference.id.hex()
    assert refused["height"] == too_much.height
