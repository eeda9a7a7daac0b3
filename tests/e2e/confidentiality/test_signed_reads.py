"""Reads on a confidential network of four validators, with one bank's token."""

import asyncio
import json
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from decimal import Decimal

import pytest
from msgspec.structs import replace

from localnet.network import tallystick_command
from localnet.releases import find_release_unavailable_reason, unpack_previous_release
from localnet.waiting import TIMEOUT_S
from tallystick import Expired, Settled, Wallet, verify_absence
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.json_format import absence_from_bytes, absence_to_bytes
from tallystick.network.proofs.signed_reads import SIGNED_STATEMENTS
from tallystick.network.proofs.state_records import (
    record_from_bytes,
    record_to_bytes,
    verify_record,
)
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.node.api import signed_reads
from tallystick.services.books.index.account_proofs import PROOF_INTERVAL_MS
from tallystick.services.books.sync.node_client import NodeConnections
from tallystick.services.books.sync.proof_collector import ProofCollector
from tallystick.services.iso.delivery.root_keys import LedgerRootKeys
from tallystick.services.iso.payment.network_rules import NetworkRules
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books
from tallystick.wallet.core import tx_builder
from tallystick.wallet.errors import Denied, Unreachable
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.transport.network_file import Balancer

RELEASED_SDK = {"Accept": "application/json, application/problem+json"}
MERKLE_FIELDS = (b'"blind"', b'"bucket"', b'"siblings"', b'"before"', b'"mark"')
RELEASED_APP = """
import sys
from tallystick import BlockingWallet, LocalSigner, load_genesis, verify_receipt
from tallystick.errors import Denied

folder, token, payee = sys.argv[1:]
password = open(f"{folder}/wallets/bank-a.password").read().strip()
signer = LocalSigner.from_keystore(f"{folder}/wallets/bank-a.keystore.json", password)
with BlockingWallet.connect(folder, signer, token=token) as wallet:
    outcome = wallet.pay(payee, "2.00", "USD", id="RELEASED-1")
    print(bool(verify_receipt(outcome.receipt, load_genesis(f"{folder}/genesis.json"), amount="2.00")))
    try:
        wallet.balance()
    except Denied as error:
        print(error)
"""


@pytest.fixture
def requests(monkeypatch) -> list[tuple[str, str]]:
    """The (node, path) of each request that a wallet sends."""
    sent, call = [], Endpoints.call

    async def record_call(self, endpoint, method, path, **options):
        sent.append((endpoint.name, path))
        return await call(self, endpoint, method, path, **options)

    monkeypatch.setattr(Endpoints, "call", record_call)
    return sent


def get(net, path, caller="bank-a", node=0, headers=None) -> tuple[int, bytes]:
    endpoint = net.file.endpoints[node]
    context = ssl.create_default_context(
        cafile=net.folder / "nodes" / endpoint.name / "keys/tls.crt"
    )
    authorization = {"Authorization": f"Bearer {net.token(caller)}"}
    request = urllib.request.Request(endpoint.url + path, headers=authorization | (headers or {}))
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    )
    try:
        with opener.open(request, timeout=TIMEOUT_S) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()


def list_state_paths(net) -> list[str]:
    own, other = net.account("bank-a").hex(), net.account("bank-b").hex()
    return [
        f"/v1/accounts/{own}?",
        f"/v1/accounts/{own}/controls?",
        f"/v1/accounts/{own}/pending/{'11' * 32}?",
        f"/v1/accounts/{own}/deal?request={'11' * 32}&counterparty={other}",
        f"/v1/absences/{own}/{'11' * 32}?digest={'22' * 32}&valid_until_ms=1",
        "/v1/records?name=asset/USD",
    ]


def falsify_values(net, node: int, monkeypatch) -> str:
    """Make a validator sign the EUR record in place of the USD record, and return its name."""
    name = net.file.endpoints[node].name
    reader = net.node(name).driver.reader
    open_state = reader.open_state

    def open_false_state(height):
        state = open_state(height)
        read_value = state.read_value
        state.read_value = lambda key: read_value(key.replace(b"USD", b"EUR"))
        return state

    monkeypatch.setattr(reader, "open_state", open_false_state)
    return name


def test_merkle_paths_require_read_all_scope(net):
    for path in list_state_paths(net):
        status, body = get(net, path)
        assert status == 200, path
        assert b'"signatures"' in body, path
        assert not any(field in body for field in MERKLE_FIELDS), path
        status, body = get(net, path, "regulator", headers=RELEASED_SDK)
        assert status == 200, path
        assert b'"bucket"' in body, path
        assert b'"signatures"' not in body, path


def test_released_sdk_is_told_to_upgrade(net):
    for path in list_state_paths(net):
        status, body = get(net, path, headers=RELEASED_SDK)
        problem = json.loads(body)
        assert (status, problem["code"]) == (403, "FORBIDDEN")
        assert "Upgrade" in problem["detail"]
    assert get(net, "/v1/status", headers=RELEASED_SDK)[0] == 200


def test_released_sdk_still_pays_and_verifies_receipts(net, tmp_path):
    if obstacle := find_release_unavailable_reason("9d94f64"):
        pytest.skip(obstacle)
    python = unpack_previous_release(tmp_path, "9d94f64", "0.2.0")
    arguments = net.folder, net.token("bank-a"), net.account("bank-b").hex()
    command = [python, "-P", "-c", RELEASED_APP, *arguments]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    assert process.stdout.startswith("True\nFORBIDDEN"), process.stderr
    assert "Upgrade Tallystick" in process.stdout


def test_record_saved_by_the_command_line_verifies_offline(net, tmp_path):
    file, name = tmp_path / "record.json", f"account/{net.account('bank-a').hex()}"
    show = ("record", "show", name, "--out", file, "--network", net.folder, "--as", "bank-a")
    for words in (show, ("record", "verify", file, "--genesis", net.genesis_file)):
        command = tallystick_command(*map(str, words))
        process = subprocess.run(command, capture_output=True, text=True, check=False)
        assert process.returncode == 0, process.stdout + process.stderr
    assert "of epoch 0 signed" in " ".join(process.stdout.split())


def test_cosigners_enforce_access_control(net):
    height = json.loads(get(net, "/v1/status")[1])["height"]
    for path in list_state_paths(net)[:-1]:
        assert get(net, f"{path}&at={height}")[0] == 200, path
        assert get(net, f"{path}&at={height}", "bank-c")[0] == 403, path


def test_lagging_cosigner_waits_for_the_block(net, monkeypatch):
    path = "/v1/records?name=rules&at="
    height = json.loads(get(net, "/v1/status")[1])["height"]
    status, body = get(net, f"{path}{height + 1_000}")
    assert (status, json.loads(body)["code"]) == (503, "NOT_READY")
    monkeypatch.setattr(signed_reads, "COSIGNER_WAIT_MS", 20_000)
    height = json.loads(get(net, "/v1/status")[1])["height"]
    responses = [get(net, f"{path}{height + 1}", node=node)[1] for node in (0, 1)]
    first, second = map(SIGNED_STATEMENTS.decode, responses)
    assert first.statements == second.statements
    assert get(net, f"{path}0")[0] == 400


def test_account_opening_position_does_not_reveal_block_sizes(net):
    path = f"/v1/accounts/{net.account('bank-b').hex()}/addresses/{'33' * 20}?opened=1-999"
    status, body = get(net, path)
    assert (status, json.loads(body)["fits"]) == (200, False)
    assert get(net, path, "regulator")[0] == 404


async def test_every_wallet_read_works(net):
    async with net.wallet("bank-a") as wallet:
        before = (await wallet.balance(confirmed=True)).amounts["USD"]
        assert isinstance(await wallet.pay(net.account("bank-b"), "1.50", "USD"), Settled)
        assert (await wallet.balance()).amounts["USD"] == before - Decimal("1.50")
        assert (await wallet.controls(wallet.account)).restrictions == ()
        assert (await wallet.queue("USD")).payments == ()
        assert (await wallet.calendar("USD")).proof.version == 2
        assert (await wallet.learn_banks()).find("bank-b") is not None
        assert await wallet.find_bank("no-such-bank") is None
        for proof in (await wallet.limits()).proofs:
            assert verify_record(record_from_bytes(record_to_bytes(proof)), net.file.genesis).ok
        with pytest.raises(Denied):
            await wallet.balance(net.account("bank-b"))


async def test_gateway_gets_another_banks_keys_without_reading_its_account(net):
    async with net.wallet("bank-a") as wallet:
        bank = wallet.banks.find("bank-b")
        assert await LedgerRootKeys(wallet).fetch_root_keys(bank.id) == (
            (net.signer("bank-b").key,),
            1,
        )


async def test_live_read_queries_two_validators_and_saved_proof_queries_three(
    net, requests, monkeypatch
):
    monkeypatch.setattr("tallystick.wallet.verification.cosigners.HEDGE_AFTER_S", 60)
    async with net.wallet("bank-a") as wallet:
        requests.clear()
        live = await wallet.reader.record("rules")
        assert len(requests) == len(live.signatures) == 2
        assert not verify_record(live, net.file.genesis).ok
        requests.clear()
        saved = await wallet.state_record("rules")
        assert len(requests) == len(saved.signatures) == 3
        assert verify_record(saved, net.file.genesis).ok


async def test_gateway_reads_its_role_and_calendar_from_two_validators(net, requests, monkeypatch):
    monkeypatch.setattr("tallystick.wallet.verification.cosigners.HEDGE_AFTER_S", 60)
    async with net.wallet("bank-a") as wallet:
        rules = NetworkRules(wallet, wallet.banks.find("bank-a").id)
        wallet.own_account = bytes(20)  # the role is not read for the bank's root account
        await rules.refresh()
        assert await rules.calendar("USD") is not None
    for name in ("bank-role", "calendar"):
        assert sum(name in path for _, path in requests) == 2


async def test_read_succeeds_if_record_changes_between_requests(net, monkeypatch):
    """Each request to a co-signer is preceded by a payment from the account."""
    call = Endpoints.call
    async with net.wallet("bank-a") as wallet, net.wallet("bank-a") as payer:

        async def pay_then_call(self, endpoint, method, path, **options):
            if "at=" in path and self is wallet.endpoints:
                await payer.pay(net.account("bank-b"), "0.01", "USD")
            return await call(self, endpoint, method, path, **options)

        for name in net.running:
            net.node(name).driver.reader.recent_writes.blocks.clear()
        monkeypatch.setattr("tallystick.wallet.verification.cosigners.HEDGE_AFTER_S", 60)
        monkeypatch.setattr(Endpoints, "call", pay_then_call)
        balance = await wallet.balance()
        assert balance.minor["USD"] > (await payer.balance(confirmed=True)).minor["USD"]


@pytest.mark.parametrize("node", [0, 1])
async def test_malicious_validator_is_identified_and_outvoted(net, node, monkeypatch, caplog):
    monkeypatch.setattr("tallystick.wallet.verification.cosigners.HEDGE_AFTER_S", 60)
    async with net.wallet("bank-a") as wallet:
        truth = (await wallet.state_record("asset/USD")).value
    liar = falsify_values(net, node, monkeypatch)
    async with net.wallet("bank-a") as wallet:
        assert (await wallet.state_record("asset/USD")).value == truth
        assert wallet.endpoints.ordered()[-1].name == liar
    accusations = [message for message in caplog.messages if "false statement" in message]
    assert accusations
    assert all(message.startswith(liar) for message in accusations)


async def test_cosigners_are_reached_directly_behind_a_load_balancer(net, requests):
    first = net.file.endpoints[0]
    balancer = Balancer("balancer", first.url, first.tls_key_hash, behind=net.file.endpoints)
    network = replace(net.file, balancers=(balancer,))
    async with Wallet.connect(network, net.signer("bank-a"), None, net.token("bank-a")) as wallet:
        assert verify_record(await wallet.state_record("rules"), network.genesis).ok
    cosigners = {name for name, path in requests if "at=" in path}
    assert len(cosigners - {"balancer"}) >= 2
    assert first.name not in cosigners


async def test_response_from_single_validator_is_not_sufficient(net):
    first = net.file.endpoints[0]
    network = replace(net.file, endpoints=(first, replace(first, name="alias")))
    async with Wallet.connect(network, net.signer("bank-a"), None, net.token("bank-a")) as wallet:
        with pytest.raises(Unreachable, match="Only 1 of the 2 required validators"):
            await wallet.balance()


async def test_feed_based_books_service_proves_statement_with_signed_records(net):
    await asyncio.to_thread(net.start_books, "bank-a")
    config = load_config(net.books_configs["bank-a"])
    database, nodes = (
        open_books(config, net.books_configs["bank-a"]),
        NodeConnections(config, net.file),
    )
    collector = ProofCollector(database, nodes, lambda: unix_ms() + PROOF_INTERVAL_MS)
    try:
        async with net.wallet("bank-a") as wallet:
            await wallet.enable_statement_proofs()
            await collector.collect_due_proofs()
            height = (await wallet.pay(net.account("bank-b"), "7.00", "USD")).receipt.outcome.height
            await asyncio.to_thread(net.fund, wallet.account, "1.00")  # all nodes have the payment
            await collector.collect_due_proofs()
            await asyncio.to_thread(net.fund, wallet.account, "1.00")  # the books have both records
            heights = {"first_height": height, "last_height": height}
            statement = await wallet.books.proven(wallet.account, heights)
    finally:
        await nodes.close()
        await database.close()
        await asyncio.to_thread(net.stop_books)
    assert [len(record.signatures) for record in statement.records] == [3, 3]
    assert height in [block.block.header.height for block in statement.blocks]
    assert verify_statement(statement, net.file.genesis).ok


async def test_lost_payment_gets_signed_non_inclusion_proof_with_one_validator_down(net):
    name = net.file.endpoints[1].name
    await asyncio.to_thread(net.stop_node, name)
    try:
        async with net.wallet("bank-a") as wallet:
            assert (await wallet.balance()).minor["USD"] > 0
            transfer = tx_builder.transfer(
                wallet.terms,
                account=wallet.account,
                creditor=net.account("bank-b"),
                amount="1.00",
                asset="USD",
                id=tx_builder.parse_id("LOST-1"),
                now_ms=time.time_ns() // 1_000_000,
                valid_for_ms=1_000,
                settle_by_ms=0,
                payload_root=bytes(32),
            )
            lost = wallet.sign(transfer)
            outcome = await wallet.fetch_outcome(
                lost.reference, transaction=transfer, timeout_s=TIMEOUT_S
            )
    finally:
        await asyncio.to_thread(net.start_node, name)
    assert isinstance(outcome, Expired)
    assert outcome.absence.version == 2
    saved = absence_to_bytes(outcome.absence)
    assert verify_absence(absence_from_bytes(saved), net.file.genesis).ok
    assert not any(field in saved for field in MERKLE_FIELDS)
