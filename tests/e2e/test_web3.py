"""Tests unmodified web3.py and eth-account against four real nodes and a books service."""

import asyncio
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from eth_account import Account
from web3 import AsyncWeb3, Web3
from web3.exceptions import ContractLogicError, TransactionNotFound, Web3RPCError

import tallystick.web3
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.process import BooksProcess

COMPILED: list[dict[str, Any]] = [
    {"type": "constructor", "inputs": [], "stateMutability": "nonpayable"},
    *(
        {
            "type": "function",
            "name": name,
            "inputs": [{"internalType": kind, "name": "", "type": kind} for kind in takes],
            "outputs": [{"internalType": gives, "name": "", "type": gives}],
            "stateMutability": "view" if reads else "nonpayable",
        }
        for name, takes, gives, reads in (
            ("allowance", ("address", "address"), "uint256", True),
            ("approve", ("address", "uint256"), "bool", False),
            ("balanceOf", ("address",), "uint256", True),
            ("decimals", (), "uint8", True),
            ("name", (), "string", True),
            ("symbol", (), "string", True),
            ("totalSupply", (), "uint256", True),
            ("transfer", ("address", "uint256"), "bool", False),
            ("transferFrom", ("address", "address", "uint256"), "bool", False),
        )
    ),
    *(
        {
            "type": "event",
            "name": name,
            "anonymous": False,
            "inputs": [
                {"indexed": True, "internalType": "address", "name": one, "type": "address"},
                {"indexed": True, "internalType": "address", "name": other, "type": "address"},
                {"indexed": False, "internalType": "uint256", "name": "value", "type": "uint256"},
            ],
        }
        for name, one, other in (("Approval", "owner", "spender"), ("Transfer", "from", "to"))
    ),
]
"""The ABI of a typical ERC-20 contract, as solc emits it."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("web3") / "network") as running:
        yield running


@pytest.fixture(scope="module")
def books(network: RunningNetwork) -> Iterator[BooksProcess]:
    with BooksProcess(network) as process:
        yield process


@pytest.fixture(scope="module")
def bank(network: RunningNetwork, books: BooksProcess) -> Iterator[Web3]:
    """A `Web3` for bank A, with its root account's key and 10,000 USD."""
    network.fund(network.account("bank-a"), "10000.00")
    account = Account.from_key(network.signer("bank-a").reveal())
    provider = tallystick.web3.Provider(network.folder, account, token=network.token("bank-a"))
    yield Web3(provider)
    provider.close()


ROOT = Path(__file__).resolve().parent.parent.parent
EXAMPLE = re.compile(r"<!-- web3: .*? -->\n```python\n(.*?)```", re.DOTALL)


@pytest.mark.parametrize("page", ["docs/guides/web3.md"])
def test_the_example_of_the_manual_runs_as_it_is_written(
    page: str, network: RunningNetwork, bank: Web3, tmp_path: Path
) -> None:
    """The test network takes the place of the one that `./scripts/demo --keep` leaves behind."""
    found = EXAMPLE.findall((ROOT / page).read_text("utf-8"))
    (example,) = found
    (tmp_path / "tallystick-demo").symlink_to(network.folder)
    script = tmp_path / "example.py"
    script.write_text(example)
    run = subprocess.run(
        [sys.executable, script], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert run.returncode == 0, run.stderr
    assert run.stderr == ""
    assert "'value': 1250" in run.stdout


def dollars(w3: Any) -> Any:
    return w3.eth.contract(w3.provider.assets["USD"], abi=COMPILED)


def customer(network: RunningNetwork, bank: str = "bank-b") -> str:
    """Open an account for a new customer and return the address of its key."""
    signer = LocalSigner.generate()
    network.open_account(bank, signer)
    return Web3.to_checksum_address(signer.address)


def test_a_payment_moves_money_and_prints_its_event(network: RunningNetwork, bank: Web3) -> None:
    usd, payee = dollars(bank), customer(network)
    before = usd.functions.balanceOf(bank.eth.accounts[0]).call()
    receipt = bank.eth.wait_for_transaction_receipt(usd.functions.transfer(payee, 1250).transact())
    (event,) = usd.events.Transfer().process_receipt(receipt)
    assert dict(event["args"]) == {"from": bank.eth.accounts[0], "to": payee, "value": 1250}
    assert receipt["status"] == 1
    assert usd.functions.balanceOf(bank.eth.accounts[0]).call() == before - 1250


def test_an_asset_reads_as_an_erc20_contract(bank: Web3) -> None:
    functions = dollars(bank).functions
    own = bank.eth.accounts[0]
    assert (functions.name().call(), functions.symbol().call()) == ("USD", "USD")
    assert functions.decimals().call() == 2
    assert functions.totalSupply().call() >= 10_000_00
    assert functions.allowance(own, own).call() == 0
    assert bank.eth.get_code(bank.provider.assets["USD"])  # type: ignore[attr-defined]
    with pytest.raises(ContractLogicError, match="owner must sign each payment"):
        functions.approve(own, 1).transact()


def test_twenty_payments_without_waiting_are_twenty_payments(
    network: RunningNetwork, bank: Web3
) -> None:
    usd, payee = dollars(bank), customer(network)
    hashes = [usd.functions.transfer(payee, amount).transact() for amount in range(1, 21)]
    assert len(set(hashes)) == 20
    receipts = [bank.eth.wait_for_transaction_receipt(each) for each in hashes]
    assert {each["status"] for each in receipts} == {1}
    logs = usd.events.Transfer().get_logs(from_block=0, argument_filters={"to": payee})
    assert sorted(log["args"]["value"] for log in logs) == list(range(1, 21))


def test_what_would_be_rejected_says_why_when_it_is_estimated(
    network: RunningNetwork, bank: Web3
) -> None:
    transfer, payee = dollars(bank).functions.transfer, customer(network)
    with pytest.raises(ContractLogicError, match="balance does not cover"):
        transfer(payee, 10**12).transact()
    with pytest.raises(ContractLogicError, match="No account has the address 0x1111"):
        transfer("0x" + "11" * 20, 1).transact()
    with pytest.raises(ContractLogicError, match="no native coin"):
        bank.eth.send_transaction({"to": payee, "value": 1})  # type: ignore[typeddict-item]


def test_a_rejected_payment_has_a_mined_receipt_with_status_0(
    network: RunningNetwork, bank: Web3
) -> None:
    """Passing `gas` explicitly skips gas estimation."""
    usd, payee = dollars(bank), customer(network)
    sent = usd.functions.transfer(payee, 10**12).transact({"gas": 21000})
    receipt = bank.eth.wait_for_transaction_receipt(sent)
    assert (receipt["status"], receipt["logs"]) == (0, [])
    assert bank.eth.get_transaction(sent)["blockNumber"] == receipt["blockNumber"]


def test_a_nonce_pays_once_however_often_it_is_sent(network: RunningNetwork, bank: Web3) -> None:
    """This also holds for a program that has restarted and kept no state."""
    payee = customer(network)
    nonce = bank.eth.get_transaction_count(bank.eth.accounts[0])
    first = dollars(bank).functions.transfer(payee, 5).transact({"nonce": nonce})
    key = network.signer("bank-a").reveal().hex()
    with tallystick.web3.Provider(network.folder, key, network.token("bank-a")) as provider:
        again = Web3(provider)
        transfer = dollars(again).functions.transfer
        assert transfer(payee, 5).transact({"nonce": nonce}) == first
        assert again.eth.wait_for_transaction_receipt(first)["status"] == 1
        other = transfer(payee, 6).transact({"nonce": nonce})
        assert again.eth.wait_for_transaction_receipt(other)["status"] == 0
        assert (
            dollars(again)
            .events.Transfer()
            .get_logs(from_block=0, argument_filters={"to": payee})[0]["args"]["value"]
            == 5
        )


def test_two_workers_with_a_number_each_make_two_payments(
    network: RunningNetwork, bank: Web3
) -> None:
    """Both pay the same amount to the same shop concurrently, and see the same state of the books
    service.
    """
    payee, key, token = customer(network), network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(network.folder, key, token) as provider:
        workers = bank, Web3(provider)
        numbers = [each.eth.get_transaction_count(each.eth.accounts[0]) for each in workers]
        assert numbers[0] != numbers[1]
        for worker, number in zip(workers, numbers, strict=True):
            sent = dollars(worker).functions.transfer(payee, 500).transact({"nonce": number})
            assert worker.eth.wait_for_transaction_receipt(sent)["status"] == 1
        # Only a provider that made a payment waits for the books service to index it.
        events = dollars(workers[-1]).events.Transfer()
        logs = events.get_logs(from_block=0, argument_filters={"to": payee})
        assert [log["args"]["value"] for log in logs] == [500, 500]


def test_a_job_that_another_worker_took_over_is_paid_once_and_told_as_paid(
    network: RunningNetwork, bank: Web3
) -> None:
    """The nonce was stored with the order. When the original worker returns, it must not be told to
    pay again.
    """
    payee, key, token = customer(network), network.signer("bank-a"), network.token("bank-a")
    number = bank.eth.get_transaction_count(bank.eth.accounts[0])
    with tallystick.web3.Provider(network.folder, key, token) as provider:
        other = dollars(Web3(provider)).functions.transfer(payee, 5).transact({"nonce": number})
    for _ in range(2):
        assert dollars(bank).functions.transfer(payee, 5).transact({"nonce": number}) == other
        assert bank.eth.wait_for_transaction_receipt(other)["status"] == 1
    logs = dollars(bank).events.Transfer().get_logs(from_block=0, argument_filters={"to": payee})
    assert [log["args"]["value"] for log in logs] == [5]


def test_an_address_is_paid_for_ever_also_after_its_key_was_replaced(
    network: RunningNetwork,
) -> None:
    """Nodes confirm the old address from the transaction that opened the account, and the new one
    from the account record.
    """
    first, second = LocalSigner.generate(), LocalSigner.generate()
    shop = network.open_account("bank-b", first)
    with network.blocking_wallet("bank-b") as bank_b:
        bank_b.replace_keys([second.key], holder=shop)
    key, token = network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(network.folder, key, token) as provider:  # empty cache
        w3 = Web3(provider)
        for address in (first.address, second.address, "0x" + shop.hex()):
            sent = dollars(w3).functions.transfer(Web3.to_checksum_address(address), 7).transact()
            assert w3.eth.wait_for_transaction_receipt(sent)["status"] == 1
    with network.blocking_wallet("bank-b") as bank_b:
        assert bank_b.balance(shop, confirmed=True).minor == {"USD": 21}


def test_a_receipt_of_another_program_is_verified_too(network: RunningNetwork, bank: Web3) -> None:
    sent = dollars(bank).functions.transfer(customer(network), 7).transact()
    receipt = bank.eth.wait_for_transaction_receipt(sent)
    with tallystick.web3.Provider(network.folder, token=network.token("regulator")) as provider:
        regulator = Web3(provider)
        assert regulator.eth.wait_for_transaction_receipt(sent) == receipt
        assert list(regulator.eth.accounts) == []
        with pytest.raises(TransactionNotFound):
            regulator.eth.get_transaction_receipt("0x" + "00" * 32)  # type: ignore[arg-type]
        with pytest.raises(Web3RPCError, match="has no key"):
            dollars(regulator).functions.transfer("0x" + "11" * 20, 1).transact({"gas": 21000})


def test_raw_transactions_are_answered_with_the_ways_that_work(bank: Web3) -> None:
    account = Account.create()
    signed = account.sign_transaction(
        {"to": account.address, "value": 0, "gas": 21000, "gasPrice": 0, "nonce": 0, "chainId": 1}
    )
    with pytest.raises(
        Web3RPCError, match=r"tallystick\.web3\.Provider, or sign on the `pay` page"
    ):
        bank.eth.send_raw_transaction(signed.raw_transaction)


async def test_async_web3_pays_and_reads_alike(network: RunningNetwork, bank: Web3) -> None:
    payee = await asyncio.to_thread(customer, network)
    signer, token = network.signer("bank-a"), network.token("bank-a")
    provider = tallystick.web3.AsyncProvider(network.folder, signer, token)
    w3 = AsyncWeb3(provider)
    usd = dollars(w3)
    assert await w3.is_connected()
    sent = await asyncio.gather(*(usd.functions.transfer(payee, 1).transact() for _ in range(5)))
    receipts = [await w3.eth.wait_for_transaction_receipt(each) for each in sent]
    assert [each["status"] for each in receipts] == [1] * 5
    logs = await usd.events.Transfer().get_logs(from_block=0, argument_filters={"to": payee})
    assert len(logs) == 5
    await provider.disconnect()


def test_a_filter_of_the_provider_loses_and_repeats_nothing_while_the_books_restart(
    network: RunningNetwork, books: BooksProcess, bank: Web3
) -> None:
    usd, payee = dollars(bank), customer(network)
    heard = usd.events.Transfer().create_filter(from_block="latest", argument_filters={"to": payee})
    values = []
    for amount in range(1, 5):
        sent = usd.functions.transfer(payee, amount).transact()
        bank.eth.wait_for_transaction_receipt(sent)
        if amount == 2:
            books.stop()
            books.start()
        if amount != 3:
            values += [event["args"]["value"] for event in news(bank, heard, amount)]
    assert values == [1, 2, 3, 4]


def news(w3: Web3, heard: Any, last: int) -> list[Any]:
    """Return the filter's new entries once the books service has indexed the last payment."""
    found: list[Any] = []
    while not found or found[-1]["args"]["value"] < last:
        found += heard.get_new_entries()
    return found
