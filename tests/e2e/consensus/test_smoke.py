"""On a four-process network, a payment is signed, settled and proven, and the CLI verifies its
receipt offline.
"""

import asyncio
import json
from pathlib import Path

import pytest

from localnet.bulk_client import (
    NodeClient,
    TransactionFactory,
    load_root_signer,
    submit_until_final,
)
from localnet.network import OBSERVER, LocalNetwork
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.errors import NotAccepted
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.commands import run_verify_command
from tests.e2e.wallets import open_wallet

pytestmark = pytest.mark.real_exec


async def test_payment_settles_and_receipt_verifies_offline(
    network: LocalNetwork, tmp_path: Path
) -> None:
    async with (
        open_wallet(network, "central-bank") as issuer,
        open_wallet(network, "bank-a") as bank,
    ):
        issued = await issuer.issue(bank.account, "100.00", "USD")
        assert isinstance(issued, Settled)
        customer = LocalSigner.generate()
        opened = await bank.open_account([customer.key])
        assert isinstance(opened, Settled)
        assert opened.opened is not None
        payment = await bank.pay(opened.opened, "12.50", "USD")
        assert isinstance(payment, Settled)
        balance = await bank.balance(opened.opened)
        assert balance.minor["USD"] == 1250

    document = receipt_to_bytes(payment.receipt)
    result = await asyncio.to_thread(
        run_verify_command, network, document, tmp_path / "receipt.json"
    )
    assert result.returncode == 0, result.stdout + result.stderr


async def test_bank_replaces_customer_key(network: LocalNetwork) -> None:
    old_key, new_key = LocalSigner.generate(), LocalSigner.generate()
    async with (
        open_wallet(network, "central-bank") as issuer,
        open_wallet(network, "bank-a") as bank,
    ):
        opened = await bank.open_account([old_key.key])
        assert isinstance(opened, Settled)
        account = opened.opened
        assert account is not None
        assert isinstance(await issuer.issue(account, "5.00", "USD"), Settled)
        assert isinstance(await bank.replace_keys([new_key.key], holder=account), Settled)
        payee, token = bank.account, network.token("bank-a")
    # A lagging node would accept the old key, and the wallet would then wait for the deadline.
    await asyncio.to_thread(network.wait_for_same_state, network.members)
    async with Wallet(network.folder, old_key, account, token=token) as thief:
        with pytest.raises(NotAccepted) as exc_info:
            await thief.pay(payee, "5.00", "USD")
        assert exc_info.value.reason is RejectReason.WRONG_KEYS
    async with Wallet(network.folder, new_key, account, token=token) as customer:
        assert isinstance(await customer.pay(payee, "5.00", "USD"), Settled)


@pytest.mark.control("PCI 10.3.4", "changing one byte of a receipt makes verification fail")
async def test_rejection_receipt_verifies_and_tampering_is_detected(
    network: LocalNetwork, tmp_path: Path
) -> None:
    async with open_wallet(network, "bank-b") as bank, open_wallet(network, "bank-c") as payee:
        rejection = await bank.pay(payee.account, "1.00", "EUR")
    assert isinstance(rejection, Rejected)
    assert rejection.reason.code == "INSUFFICIENT_FUNDS"
    document = receipt_to_bytes(rejection.receipt)
    valid_result = await asyncio.to_thread(
        run_verify_command, network, document, tmp_path / "receipt.json"
    )
    assert valid_result.returncode == 0, valid_result.stdout + valid_result.stderr
    hex_offsets = [offset for offset, byte in enumerate(document) if byte in b"0123456789abcdef"]
    for offset in hex_offsets[
        :: len(hex_offsets) // 3
    ]:  # tests/unit/network/proofs changes every byte, without a subprocess for each
        tampered = (
            document[:offset]
            + (b"1" if document[offset : offset + 1] == b"0" else b"0")
            + document[offset + 1 :]
        )
        invalid_result = await asyncio.to_thread(
            run_verify_command, network, tampered, tmp_path / "changed.json"
        )
        assert invalid_result.returncode != 0, (
            f"byte {offset} may be changed: {tampered[offset - 40 : offset + 40]!r}"
        )


async def test_validators_and_observer_reach_same_state(network: LocalNetwork) -> None:
    roots = await asyncio.to_thread(network.wait_for_same_state, [*network.members, OBSERVER])
    assert len(roots) == 5
    assert len(set(roots.values())) == 1


async def test_transaction_sent_to_every_node_settles_once(network: LocalNetwork) -> None:
    factory = TransactionFactory.of(network)
    issuer, root = load_root_signer(network, "central-bank"), load_root_signer(network, "bank-d")
    payer, receiver = factory.root("bank-d"), factory.root("bank-c")
    async with NodeClient.for_node(network, network.members[0], "central-bank") as client:
        await submit_until_final(
            client, [factory.issue("central-bank", issuer, payer, "USD", 500, b"i" * 32)]
        )
    raw = factory.transfer(root, payer, receiver, "USD", 200, b"p" * 32)
    clients = [NodeClient.for_node(network, name, "bank-d") for name in network.members]
    results = await asyncio.gather(*(submit_until_final(client, [raw]) for client in clients))
    await asyncio.gather(*(client.close() for client in clients))
    assert len({(outcome.height, outcome.index) for (outcome,) in results}) == 1
    async with open_wallet(network, "bank-d") as bank:
        assert (await bank.balance()).minor["USD"] == 300


@pytest.mark.parametrize("node", ["bank-a", "bank-d", OBSERVER])
def test_node_serves_health_status_and_metrics(network: LocalNetwork, node: str) -> None:
    assert network.get(node, "/healthz")[0] == 200
    assert network.get(node, "/readyz")[0] == 200
    status = network.status(node)
    assert status["halted"] is None
    assert status["ready"] is True
    document = json.loads(network.get(node, "/openapi.json")[1])
    assert document["openapi"].startswith("3.1")
    assert network.fetch_metrics(node)["tallystick_height"] >= 1
