"""Tests unmodified web3.py and eth-account against four real nodes and a books service."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from eth_account import Account
from web3 import AsyncWeb3, Web3
from web3.exceptions import ContractLogicError, TransactionNotFound, Web3RPCError

import tallystick.web3
from localnet.waiting import wait_until
from tallystick.testing import RunningNetwork
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.process import BooksProcess
from tests.e2e.web3.customers import create_customer, create_paying_customer, pay_with_key
from tests.e2e.web3.erc20 import usd_contract


@pytest.fixture(scope="module")
def bank(network: RunningNetwork, books: BooksProcess) -> Iterator[Web3]:
    """A `Web3` for bank A, with its root account's key."""
    account = Account.from_key(network.signer("bank-a").reveal())
    provider = tallystick.web3.Provider(network.folder, account, token=network.token("bank-a"))
    yield Web3(provider)
    provider.close()


def test_transfer_moves_funds_and_emits_event(network: RunningNetwork, bank: Web3) -> None:
    usd, payee = usd_contract(bank), create_paying_customer(network)
    balance_before = usd.functions.balanceOf(bank.eth.accounts[0]).call()
    receipt = bank.eth.wait_for_transaction_receipt(usd.functions.transfer(payee, 1250).transact())
    (event,) = usd.events.Transfer().process_receipt(receipt)
    assert dict(event["args"]) == {"from": bank.eth.accounts[0], "to": payee, "value": 1250}
    assert receipt["status"] == 1
    assert usd.functions.balanceOf(bank.eth.accounts[0]).call() == balance_before - 1250


def test_asset_is_readable_as_erc20_contract(bank: Web3) -> None:
    functions = usd_contract(bank).functions
    address = bank.eth.accounts[0]
    assert (functions.name().call(), functions.symbol().call()) == ("USD", "USD")
    assert functions.decimals().call() == 2
    assert functions.totalSupply().call() >= 10_000_00
    assert functions.allowance(address, address).call() == 0
    assert bank.eth.get_code(bank.provider.assets["USD"])  # type: ignore[attr-defined]
    with pytest.raises(ContractLogicError, match="owner must sign each payment"):
        functions.approve(address, 1).transact()


def test_twenty_unawaited_transfers_all_settle(network: RunningNetwork, bank: Web3) -> None:
    usd, payee = usd_contract(bank), create_customer(network)
    hashes = [usd.functions.transfer(payee, amount).transact() for amount in range(1, 21)]
    assert len(set(hashes)) == 20
    receipts = [bank.eth.wait_for_transaction_receipt(tx_hash) for tx_hash in hashes]
    assert {receipt["status"] for receipt in receipts} == {1}
    logs = usd.events.Transfer().get_logs(from_block=0, argument_filters={"to": payee})
    assert sorted(log["args"]["value"] for log in logs) == list(range(1, 21))


def test_gas_estimation_reports_rejection_reason(network: RunningNetwork, bank: Web3) -> None:
    transfer, payee = usd_contract(bank).functions.transfer, create_customer(network)
    with pytest.raises(ContractLogicError, match="balance does not cover"):
        transfer(payee, 10**12).transact()
    with pytest.raises(ContractLogicError, match="No account has the address 0x1111"):
        transfer("0x" + "11" * 20, 1).transact()
    with pytest.raises(ContractLogicError, match="no native coin"):
        bank.eth.send_transaction({"to": payee, "value": 1})  # type: ignore[typeddict-item]


def test_rejected_payment_has_receipt_with_status_0(network: RunningNetwork, bank: Web3) -> None:
    """Passing `gas` explicitly skips gas estimation."""
    usd, payee = usd_contract(bank), create_customer(network)
    tx_hash = usd.functions.transfer(payee, 10**12).transact({"gas": 21000})
    receipt = bank.eth.wait_for_transaction_receipt(tx_hash)
    assert (receipt["status"], receipt["logs"]) == (0, [])
    assert bank.eth.get_transaction(tx_hash)["blockNumber"] == receipt["blockNumber"]


def test_repeated_nonce_pays_once(network: RunningNetwork, bank: Web3) -> None:
    """This also holds for a program that has restarted and kept no state."""
    payee = create_customer(network)
    nonce = bank.eth.get_transaction_count(bank.eth.accounts[0])
    first_hash = usd_contract(bank).functions.transfer(payee, 5).transact({"nonce": nonce})
    key = network.signer("bank-a").reveal().hex()
    with tallystick.web3.Provider(network.folder, key, network.token("bank-a")) as provider:
        restarted = Web3(provider)
        transfer = usd_contract(restarted).functions.transfer
        assert transfer(payee, 5).transact({"nonce": nonce}) == first_hash
        assert restarted.eth.wait_for_transaction_receipt(first_hash)["status"] == 1
        conflicting_hash = transfer(payee, 6).transact({"nonce": nonce})
        assert restarted.eth.wait_for_transaction_receipt(conflicting_hash)["status"] == 0
        assert (
            usd_contract(restarted)
            .events.Transfer()
            .get_logs(from_block=0, argument_filters={"to": payee})[0]["args"]["value"]
            == 5
        )


def test_two_workers_get_distinct_nonces_and_both_pay(network: RunningNetwork, bank: Web3) -> None:
    """Both pay the same amount to the same shop concurrently, and see the same state of the books
    service.
    """
    payee, key, token = create_customer(network), network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(network.folder, key, token) as provider:
        workers = bank, Web3(provider)
        nonces = [w3.eth.get_transaction_count(w3.eth.accounts[0]) for w3 in workers]
        assert nonces[0] != nonces[1]
        for worker, nonce in zip(workers, nonces, strict=True):
            tx_hash = usd_contract(worker).functions.transfer(payee, 500).transact({"nonce": nonce})
            assert worker.eth.wait_for_transaction_receipt(tx_hash)["status"] == 1
        # Only a provider that made a payment waits for the books service to index it.
        events = usd_contract(workers[-1]).events.Transfer()
        logs = events.get_logs(from_block=0, argument_filters={"to": payee})
        assert [log["args"]["value"] for log in logs] == [500, 500]


def test_nonce_reused_by_another_worker_pays_once(network: RunningNetwork, bank: Web3) -> None:
    """The nonce was stored with the order. When the original worker returns, it must not be told to
    pay again.
    """
    payee, key, token = create_customer(network), network.signer("bank-a"), network.token("bank-a")
    nonce = bank.eth.get_transaction_count(bank.eth.accounts[0])
    with tallystick.web3.Provider(network.folder, key, token) as provider:
        first_hash = (
            usd_contract(Web3(provider)).functions.transfer(payee, 5).transact({"nonce": nonce})
        )
    for _ in range(2):
        assert (
            usd_contract(bank).functions.transfer(payee, 5).transact({"nonce": nonce}) == first_hash
        )
        assert bank.eth.wait_for_transaction_receipt(first_hash)["status"] == 1
    logs = (
        usd_contract(bank).events.Transfer().get_logs(from_block=0, argument_filters={"to": payee})
    )
    assert [log["args"]["value"] for log in logs] == [5]


def test_address_stays_payable_after_key_replacement(
    network: RunningNetwork,
) -> None:
    """Nodes confirm the old address from the transaction that opened the account, and the new one
    from the account record.
    """
    first, second = LocalSigner.generate(), LocalSigner.generate()
    shop = network.open_account("bank-b", first)
    pay_with_key(network, shop, first)
    with network.blocking_wallet("bank-b") as bank_b:
        bank_b.replace_keys([second.key], holder=shop)
    pay_with_key(network, shop, second)
    key, token = network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(network.folder, key, token) as provider:  # empty cache
        w3 = Web3(provider)
        for address in (first.address, second.address, "0x" + shop.hex()):
            tx_hash = (
                usd_contract(w3).functions.transfer(Web3.to_checksum_address(address), 7).transact()
            )
            assert w3.eth.wait_for_transaction_receipt(tx_hash)["status"] == 1
    with network.blocking_wallet("bank-b") as bank_b:
        assert bank_b.balance(shop, confirmed=True).minor == {"USD": 21}


def test_bank_that_opens_an_account_with_a_customers_key_gets_nothing(
    network: RunningNetwork, bank: Web3
) -> None:
    usd, customer = usd_contract(bank), LocalSigner.generate()
    captured, own = (network.open_account(name, customer) for name in ("bank-c", "bank-b"))
    address = Web3.to_checksum_address(customer.address)
    for account in captured, own:
        network.fund(account, "1.00")
    for options in {}, {"gas": 21000}:
        with pytest.raises((ContractLogicError, Web3RPCError), match="payee for their account id"):
            usd.functions.transfer(address, 50).transact(options)

    with tallystick.web3.Provider(network.folder, customer, network.token("bank-b")) as provider:
        w3 = Web3(provider)
        shop = Web3.to_checksum_address(network.account("bank-a"))
        purchase = usd_contract(w3).functions.transfer(shop, 30).transact()
        assert w3.eth.wait_for_transaction_receipt(purchase)["status"] == 1
        bank.eth.wait_for_transaction_receipt(purchase)
        bank.eth.wait_for_transaction_receipt(usd.functions.transfer(address, 50).transact())
    for name, account, balance in ("bank-b", own, 120), ("bank-c", captured, 100):
        with network.blocking_wallet(name) as wallet:
            assert wallet.balance(account, confirmed=True).minor == {"USD": balance}


def test_receipt_from_another_client_is_verified(network: RunningNetwork, bank: Web3) -> None:
    tx_hash = usd_contract(bank).functions.transfer(create_customer(network), 7).transact()
    receipt = bank.eth.wait_for_transaction_receipt(tx_hash)
    with tallystick.web3.Provider(network.folder, token=network.token("regulator")) as provider:
        regulator = Web3(provider)
        assert regulator.eth.wait_for_transaction_receipt(tx_hash) == receipt
        assert list(regulator.eth.accounts) == []
        with pytest.raises(TransactionNotFound):
            regulator.eth.get_transaction_receipt("0x" + "00" * 32)  # type: ignore[arg-type]
        with pytest.raises(Web3RPCError, match="has no key"):
            usd_contract(regulator).functions.transfer("0x" + "11" * 20, 1).transact({"gas": 21000})


def test_raw_transaction_error_names_alternatives(bank: Web3) -> None:
    account = Account.create()
    signed = account.sign_transaction(
        {"to": account.address, "value": 0, "gas": 21000, "gasPrice": 0, "nonce": 0, "chainId": 1}
    )
    with pytest.raises(
        Web3RPCError, match=r"tallystick\.web3\.Provider, or sign on the `pay` page"
    ):
        bank.eth.send_raw_transaction(signed.raw_transaction)


async def test_async_web3_pays_and_reads_logs(network: RunningNetwork, bank: Web3) -> None:
    payee = await asyncio.to_thread(create_customer, network)
    signer, token = network.signer("bank-a"), network.token("bank-a")
    provider = tallystick.web3.AsyncProvider(network.folder, signer, token)
    w3 = AsyncWeb3(provider)
    usd = usd_contract(w3)
    assert await w3.is_connected()
    hashes = await asyncio.gather(*(usd.functions.transfer(payee, 1).transact() for _ in range(5)))
    receipts = [await w3.eth.wait_for_transaction_receipt(tx_hash) for tx_hash in hashes]
    assert [receipt["status"] for receipt in receipts] == [1] * 5
    logs = await usd.events.Transfer().get_logs(from_block=0, argument_filters={"to": payee})
    assert len(logs) == 5
    await provider.disconnect()


def test_filter_delivers_events_once_across_books_restart(
    network: RunningNetwork, books: BooksProcess, bank: Web3
) -> None:
    usd, payee = usd_contract(bank), create_customer(network)
    event_filter = usd.events.Transfer().create_filter(
        from_block="latest", argument_filters={"to": payee}
    )
    values = []
    for amount in range(1, 5):
        tx_hash = usd.functions.transfer(payee, amount).transact()
        bank.eth.wait_for_transaction_receipt(tx_hash)
        if amount == 2:
            books.stop()
            books.start()
        if amount != 3:
            values += [
                event["args"]["value"] for event in wait_for_entries(bank, event_filter, amount)
            ]
    assert values == [1, 2, 3, 4]


def wait_for_entries(w3: Web3, event_filter: Any, last_amount: int) -> list[Any]:
    """Return the filter's new entries once the books service has indexed the last payment."""
    entries: list[Any] = []

    def has_last_entry() -> bool:
        entries.extend(event_filter.get_new_entries())
        return any(entry["args"]["value"] >= last_amount for entry in entries)

    wait_until(has_last_entry, "the filter did not deliver the payment")
    return entries
