"""Tests that the SDK, the books service and the commands work after the 64th validator change."""

import asyncio
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace
from web3 import Web3

from localnet.waiting import wait_until
from tallystick import NetworkFile, Settled, Wallet, load_genesis, verify_receipt
from tallystick.network.proofs.checkpoints import checkpoint_to_bytes
from tallystick.network.proofs.equivocation import (
    Evidence,
    Kind,
    build_block_statement,
    encode_evidence_statement,
    sort_statements,
)
from tallystick.network.proofs.equivocation_file import EvidenceFile, evidence_to_bytes
from tallystick.network.proofs.json_format import receipt_from_bytes, receipt_to_bytes
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import SpareEntry
from tallystick.node.node_keys import KeyFiles, open_vote_signer
from tallystick.services.books.index.account_proofs import enable_proofs, store_proof
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.tx_builder import build_validator_set_change, parse_id
from tallystick.web3 import Provider
from tests.networks import run_network
from tests.unit.public_api.validator_commands import PARAMETERS, rotate, run_cli
from tests.verifier.npm_package import (
    app,  # noqa: F401
    run_command,
)

LAST_EPOCH = 70


def change_validator_set(network: RunningNetwork, epochs: range) -> None:
    """Open each epoch with the cheapest change, the approval of a spare."""
    with network.blocking_wallet("central-bank") as governor:
        wallet = governor.wallet
        for epoch in epochs:
            change = build_validator_set_change(
                wallet.terms,
                account=wallet.account,
                spares=[SpareEntry(NodeId(600 + epoch), ParticipantId(2))],
                id=parse_id(f"epoch-{epoch}"),
                now_ms=wallet.now_ms(),
            )
            assert isinstance(governor.send(governor.sign(change)), Settled)


def store_account_proof(network: RunningNetwork) -> None:
    """Give the books service a proof of bank A's account, as it fetches one twice a day."""
    books, account = network._books["regulator"], network.account("bank-a")
    with network.blocking_wallet("bank-a") as bank:
        record = bank.state_record(f"account/{account.hex()}")
    network._run_coroutine(books.wait_for_height(record.block.header.height))
    network._run_coroutine(
        books.database.write_durably(enable_proofs, account, record.block.header.time_ms)
    )
    network._run_coroutine(books.database.write_durably(store_proof, record))


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network with a payment in epoch 0 and one in the last epoch."""
    folder = tmp_path_factory.mktemp("history") / "network"
    with run_network(folder, members=1, parameters=PARAMETERS) as running:
        running.start_books()
        store_account_proof(running)
        running.fund(running.account("bank-a"), "100.00")
        assert run_cli(running, "central-bank", "members", "lift-limit", "--yes")[0] == 0
        change_validator_set(running, range(1, LAST_EPOCH))
        assert rotate(running, "bank-a")[1]["epoch"] == LAST_EPOCH
        running.fund(running.account("bank-a"), "100.00")
        store_account_proof(running)
        running.stop_books()
        running.start_books()  # they must resume from a history of more than 64 changes
        yield running


@pytest.fixture
def folder(network: RunningNetwork, tmp_path: Path) -> Path:
    """The folder of a client that has no trust.json."""
    for name in ("network.json", "genesis.json"):
        shutil.copy(network.folder / name, tmp_path)
    return tmp_path


def open_wallet(network: RunningNetwork, folder: Path) -> Wallet:
    return Wallet(NetworkFile.load(folder), network.signer("bank-a"), token=network.token("bank-a"))


@pytest.mark.parametrize("count", [1, 5])
async def test_first_payment_fetches_and_stores_missing_validator_changes(
    network: RunningNetwork, folder: Path, count: int
) -> None:
    async with open_wallet(network, folder) as wallet:
        payments = (wallet.pay(network.account("bank-b"), "1.00", "USD") for _ in range(count))
        outcomes = await asyncio.gather(*payments)
    for outcome in outcomes:
        assert isinstance(outcome, Settled)
        assert len(outcome.receipt.block.epochs) == 4
        assert verify_receipt(outcome.receipt, load_genesis(folder / "genesis.json")).paid


async def test_restarted_books_service_proves_history_across_epochs(
    network: RunningNetwork, folder: Path
) -> None:
    await asyncio.to_thread(network.fund, network.account("bank-a"), "1.00")
    async with open_wallet(network, folder) as wallet:
        entries = await wallet.history(receipts=True)
    step_counts = {len(entry.receipt.block.epochs) for entry in entries if entry.receipt}
    assert step_counts == {0, 4}


async def test_statement_across_epochs_verifies_offline(
    network: RunningNetwork, folder: Path
) -> None:
    steps = network.node("bank-a").driver.reader.read_epoch_page
    first, last = (steps(epoch).epochs[0].header.height for epoch in (1, LAST_EPOCH))
    async with open_wallet(network, folder) as wallet:
        heights = {"first_height": first, "last_height": last}
        statement = await wallet.books.proven(wallet.account, heights)
    assert statement.records[0].block.header.epoch == 0
    assert [step.members.epoch for step in statement.epochs] == [67, 68, 69, LAST_EPOCH]
    assert verify_statement(statement, load_genesis(folder / "genesis.json")).ok


def test_offline_commands_explain_how_to_update_trust_file(
    network: RunningNetwork, folder: Path
) -> None:
    with network.blocking_wallet("bank-a") as bank:
        receipt = bank.pay(network.account("bank-b"), "1.00", "USD").receipt
    assert receipt is not None
    reader = network.node("bank-a").driver.reader
    wait_until(lambda: reader.checkpoint(None)[0].checkpoint.statement.epoch == LAST_EPOCH, "none")
    (folder / "receipt").write_bytes(receipt_to_bytes(receipt))
    (folder / "checkpoint").write_bytes(checkpoint_to_bytes(reader.checkpoint(None)[0]))
    commands = [
        (kind, "verify", folder / kind, "--genesis", folder / "genesis.json")
        for kind in ("receipt", "checkpoint")
    ]
    for command in commands:
        exit_code, result = run_cli(network, "", *command)
        assert exit_code == 1
        assert "changes 1 to 66 are missing from trust.json; run `tallystick" in json.dumps(result)

    token = network.folder / "tokens" / "bank-a.jwt"
    exit_code, result = run_cli(
        network, "", "network", "trust", "--network", folder, "--token-file", token
    )

    assert (exit_code, result["epoch"], result["added"]) == (0, LAST_EPOCH, LAST_EPOCH)
    assert [run_cli(network, "", *command)[0] for command in commands] == [0, 0]


def test_evidence_from_a_late_epoch_verifies_with_the_trust_file(
    network: RunningNetwork, folder: Path
) -> None:
    node = network.node("bank-a")
    signer = open_vote_signer(node.config, KeyFiles.from_config(node.config))
    statements = [
        build_block_statement(bytes([byte]) * 32, bytes(32), bytes(64)) for byte in (1, 2)
    ]
    chain, height = chain_of(genesis_hash(network.file.genesis)), node.driver.status().height
    draft = Evidence(
        1, chain, 0, LAST_EPOCH, 0, Kind.COMMIT, 0, height, *sort_statements(*statements)
    )
    first, second = (
        replace(statement, signature=signer.sign(encode_evidence_statement(draft, statement)))
        for statement in (draft.first, draft.second)
    )
    steps = node.driver.reader._get_epoch_steps(LAST_EPOCH)
    file = EvidenceFile(replace(draft, first=first, second=second), steps)
    (folder / "evidence").write_bytes(evidence_to_bytes(file))
    verify = "evidence", "verify", folder / "evidence", "--genesis", folder / "genesis.json"
    assert "missing from trust.json" in run_cli(network, "", *verify)[1]["error"]["sentence"]
    token = network.folder / "tokens" / "bank-a.jwt"
    run_cli(network, "", "network", "trust", "--network", folder, "--token-file", token)
    exit_code, result = run_cli(network, "", *verify)
    assert (exit_code, result["name"], result["epoch"]) == (0, "bank-a", LAST_EPOCH)


def test_web3_verifies_events_and_blocks_across_epochs(
    network: RunningNetwork, folder: Path
) -> None:
    with Provider(folder, token=network.token("bank-a")) as provider:
        eth = Web3(provider).eth
        logs = eth.get_logs({"fromBlock": 0})
        for log in (logs[0], logs[-1]):
            assert eth.get_transaction_receipt(log["transactionHash"])["status"] == 1
            assert eth.get_block(log["blockNumber"])["hash"] == log["blockHash"]
    assert logs[-1]["blockNumber"] - logs[0]["blockNumber"] > LAST_EPOCH


PAY_SCRIPT = """
import { open } from "tallystick";
const [folder, keystore, password, token, payee] = process.argv.slice(2);
const network = await open(folder, { keystore, password, token });
process.stdout.write((await network.pay(payee, "1.00", "USD")).receipt);
"""


def test_javascript_client_writes_trust_file_that_python_reads(
    network: RunningNetwork,
    folder: Path,
    app: Path,  # noqa: F811
) -> None:
    (app / "pay.js").write_text(PAY_SCRIPT)
    wallets = network.folder / "wallets"
    key = str(wallets / "bank-a.keystore.json"), (wallets / "bank-a.password").read_text().strip()
    arguments = str(folder), *key, network.token("bank-a"), network.account("bank-b").hex()
    receipt = receipt_from_bytes(run_command("node", "pay.js", *arguments, folder=app).encode())
    assert verify_receipt(receipt, load_genesis(folder / "genesis.json")).paid
