"""A bank that is admitted while wallets and services run works everywhere without a restart.

Each test first starts what must learn of the bank, and then admits a bank of its own.
"""

import asyncio
import itertools
import json
import re
import shutil
import ssl
import time
import tomllib
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, chdir
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import aiohttp
import pytest
from eth_account import Account
from msgspec import structs
from web3 import Web3

import tallystick.web3
from localnet.gateway import (
    BOOKS_PATH_SETTINGS,
    LocalGateway,
    index_blocks,
    open_store,
    set_up_gateways,
)
from localnet.network import (
    ChildProcess,
    LocalNetwork,
    tallystick_command,
)
from localnet.waiting import wait_until
from tallystick import BlockingWallet, LocalSigner, Wallet
from tallystick.common.atomic_files import create_private_file
from tallystick.common.clock import unix_ms
from tallystick.deploy.credentials import tokens
from tallystick.deploy.local_network.network_init import BANK_SCOPES
from tallystick.deploy.sandbox.founding import format_toml
from tallystick.errors import BadFile, NotSent
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.genesis import ParticipantEntry
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.server.auth.tokens import Scope
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.fraud.validator_access import ValidatorAccess
from tallystick.services.personal_data.payee_entry import build_payee
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.tx_builder import Terms
from tests.e2e.compliance.compliance_guide import (
    enter_bank_folder,
    run,
    run_until,
    set_up_screening,
)
from tests.e2e.credentials import http_get
from tests.e2e.gateway.stepped_gateway import build_message
from tests.e2e.web3.erc20 import usd_contract
from tests.networks import run_network
from tests.verifier.npm_package import app, run_command

__all__ = ["app"]  # pytest fixture

PASSWORD = "correct horse battery"
BANK_NUMBERS = itertools.count(20)


@dataclass(frozen=True)
class Applicant:
    """A bank whose key and token are in the network's folder, before or after its admission."""

    network: RunningNetwork
    number: ParticipantId
    name: str
    signer: LocalSigner

    @property
    def root(self) -> AccountId:
        return Terms.of(self.network.file.genesis).root_account(self.number)

    def admit(self) -> bytes:
        """Admit and fund the bank, and return the admission's receipt."""
        entry = ParticipantEntry(self.number, self.name, (self.signer.key,), 1, bytes(16))
        with self.network.blocking_wallet("central-bank") as governor:
            outcome = governor.admit_bank(entry)
        assert outcome
        for asset in ("USD", "EUR"):
            self.network.fund(self.root, "100.00", asset)
        return receipt_to_bytes(outcome.receipt)


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("admitted") / "network"
    with run_network(folder, members=1) as running, chdir(folder):
        running.start_books()
        for asset in ("USD", "EUR"):
            running.fund(running.account("bank-a"), "1000.00", asset)
        yield running


def issue_token(network: RunningNetwork, bank: ParticipantId, *scopes: Scope) -> str:
    key, chain = tokens.load_issuer(network.folder / "tokens"), Terms.of(network.file.genesis).chain
    return tokens.issue_token(key, chain, f"app-{bank}", scopes, bank, int(time.time()) + 3_600)


def save_key(folder: Path, name: str, signer: LocalSigner) -> None:
    keystore = json.dumps(signer.to_keystore(PASSWORD, fast=True))
    create_private_file(folder / "wallets" / f"{name}.keystore.json", keystore.encode())
    create_private_file(folder / "wallets" / f"{name}.password", PASSWORD.encode())


@pytest.fixture
def bank(network: RunningNetwork) -> Applicant:
    number, signer = ParticipantId(next(BANK_NUMBERS)), LocalSigner.generate()
    name = f"late-{number}"
    save_key(network.folder, name, signer)
    token = issue_token(network, number, *BANK_SCOPES)
    create_private_file(network.folder / "tokens" / f"{name}.jwt", token.encode())
    return Applicant(network, number, name, signer)


def test_open_wallet_exchanges_requests_with_admitted_bank(
    network: RunningNetwork, bank: Applicant
) -> None:
    with network.blocking_wallet("bank-a") as founder:
        assert founder.find_bank(bank.name) is None
        bank.admit()
        with network.blocking_wallet(bank.name) as newcomer:
            assert newcomer.account == bank.root
            assert newcomer.pay_request(str(founder.request("2.00", "USD", "order-1")))
            request = newcomer.request("3.00", "USD", "order-2")
        assert request.name == bank.name
        with pytest.raises(NotSent, match="admitted after genesis"):
            founder.read_request(request)
        assert founder.pay_request(str(request))
        assert founder.banks.name_of(bank.number) == bank.name
        assert len(founder.history(counterparty=bank.name.upper(), receipts=True)) == 2


def test_request_of_admitted_bank_is_paid_without_access_to_its_record(
    network: RunningNetwork, bank: Applicant
) -> None:
    key = LocalSigner.generate()
    account = network.open_account("bank-a", key)
    network.fund(account, "5.00")
    token = network.account_token("bank-a", account)
    with BlockingWallet.connect(network.file, key, account, token) as customer:
        bank.admit()
        with network.blocking_wallet(bank.name) as newcomer:
            assert customer.pay_request(newcomer.request("1.00", "USD", "order-1"))
        assert customer.banks.name_of(bank.number) == bank.name


def test_default_account_is_not_selected_if_token_cannot_read_it(
    network: RunningNetwork, bank: Applicant
) -> None:
    bank.admit()
    with network.blocking_wallet("bank-a", signer=bank.signer) as wallet, pytest.raises(BadFile):
        wallet.request("1.00", "USD", "order-1")


@pytest.mark.parametrize("has_account", [False, True])
def test_commands_work_as_admitted_bank(
    network: RunningNetwork, bank: Applicant, has_account: bool
) -> None:
    bank.admit()
    signing = f"--as {bank.name}" + (f" --account {bank.root.hex()}" if has_account else "")
    request = re.findall(r"TALLYSTICK:\w+", run(f"request 1.00 USD --for order-1 {signing}")[1])[0]
    code, output = run(f"pay {request} --as bank-a --yes")
    assert (code, f"({bank.name})" in output) == (0, True), output
    for command in (
        f"account badge {bank.root.hex()} Shop",
        "account history",
        f"queue show USD --bank {bank.name}",
        f"pay {network.account('bank-a').hex()} 1.00 USD --approvals {uuid.uuid4()}.json",
    ):
        code, output = run(f"{command} {signing}")
        assert code == 0, output


async def test_concurrent_bank_lookups_share_one_search(
    network: RunningNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with network.wallet("bank-a") as wallet:
        query = AsyncMock(wraps=wallet.reader.query_nodes)
        monkeypatch.setattr(wallet.reader, "query_nodes", query)
        assert (await wallet.find_bank("BANK-A")).name == "bank-a"
        assert query.call_count == 0
        results = await asyncio.gather(*(wallet.find_bank(f"typo-{index}") for index in range(50)))
    assert results == [None] * 50
    assert 1 <= query.call_count <= 2


OFFLINE_SCRIPT = """
import { open } from "tallystick";
const [folder, secret, request] = process.argv.slice(2);
const read = (payer) => `${payer.readRequest(request).bank} ${payer.account}`;
console.log(await open(folder, { secret, token: "" }).then(read).catch(({ code }) => code));
"""


def test_admission_receipt_allows_offline_verification(
    network: RunningNetwork, bank: Applicant, tmp_path: Path, app: Path
) -> None:
    def read_with_javascript() -> str:
        arguments = str(tmp_path), bank.signer.reveal().hex(), str(request)
        return run_command("node", "read.js", *arguments, folder=app).strip()

    (app / "read.js").write_text(OFFLINE_SCRIPT)
    receipt = tmp_path / "admission.json"
    receipt.write_bytes(bank.admit())
    with network.blocking_wallet(bank.name) as newcomer:
        request = newcomer.request("1.00", "USD", "order-1")
        payment = newcomer.pay(network.account("bank-a"), "1.00", "USD")
    for name in ("network.json", "genesis.json"):
        shutil.copy(network.folder / name, tmp_path)
    command = f"network trust -n {tmp_path} -t tokens/bank-a.jwt --admission {receipt}"
    assert f"admission of {bank.name}" in run(command)[1]
    assert Wallet(tmp_path).read_request(str(request)) == request
    assert Wallet(tmp_path, bank.signer).account == bank.root
    assert read_with_javascript() == f"{bank.name} {bank.root.hex()}"

    receipt.write_bytes(receipt_to_bytes(payment.receipt))
    assert "is not the admission of a bank" in run(command)[1]
    trust_file = tmp_path / "trust.json"
    trust_file.write_text(trust_file.read_text().replace(b"late-".hex(), b"fake-".hex()))
    assert bank.number not in Wallet(tmp_path).banks
    assert read_with_javascript() == "BAD_FIELD"


def test_doctor_reports_public_seed_of_admitted_bank(
    network: RunningNetwork, bank: Applicant
) -> None:
    bank.admit()
    assert "is in its admission" in run(f"doctor --as {bank.name}")[1]
    with network.blocking_wallet(bank.name) as wallet:
        assert wallet.replace_seed()
        assert not wallet.has_public_seed(bank.root)


def test_running_network_funds_accounts_through_newly_admitted_issuer(
    network: RunningNetwork, bank: Applicant
) -> None:
    bank.admit()
    assert network.account(bank.name) == bank.root
    with network.blocking_wallet("central-bank") as governor:
        assert governor.change_asset("EUR", issuer=bank.name)
        try:
            network.fund(bank.root, "1.00", "EUR")
        finally:
            assert governor.change_asset("EUR", issuer="central-bank")
    with network.blocking_wallet(bank.name) as newcomer:
        assert newcomer.balance().available["EUR"] == 101


PAY_SCRIPT = """
import { open } from "tallystick";
const [folder, as, account, request] = process.argv.slice(2);
const payer = await open(folder, { as, account: account || null });
const { bank } = await payer.confirmRequest(request).catch(({ message }) => ({ bank: message }));
const { status, code } = await payer.payRequest(request).catch((error) => error);
console.log(JSON.stringify([bank, status ?? code]));
"""


def test_javascript_exchanges_requests_with_admitted_bank(
    network: RunningNetwork, bank: Applicant, app: Path
) -> None:
    def pay(payer: str, account: bytes, request: object) -> list[str]:
        arguments = str(network.folder), payer, account.hex(), str(request)
        return json.loads(run_command("node", "pay.js", *arguments, folder=app))

    (app / "pay.js").write_text(PAY_SCRIPT)
    bank.admit()
    with network.blocking_wallet(bank.name) as newcomer:
        request = newcomer.request("1.00", "USD", "order-1")
    assert pay("bank-a", b"", request) == [bank.name, "SETTLED"]
    with network.blocking_wallet("bank-a") as founder:
        founders_request = founder.request("1.00", "USD", "order-2")
    assert pay(bank.name, bank.root, founders_request) == ["bank-a", "SETTLED"]
    forged = structs.replace(request, badge=structs.replace(request.badge, bank=999))
    message, code = pay("bank-a", b"", forged)
    assert ("bank 999, which is not on this network" in message, code) == (True, "BAD_FIELD")


def test_web3_pays_admitted_bank_at_its_first_address(
    network: RunningNetwork, bank: Applicant
) -> None:
    def open_provider(name: str, signer: LocalSigner) -> tallystick.web3.Provider:
        key = Account.from_key(signer.reveal())
        return tallystick.web3.Provider(network.folder, key, network.token(name))

    def transfer(provider: tallystick.web3.Provider, payee: bytes | str) -> int:
        client, address = Web3(provider), Web3.to_checksum_address(payee)
        payment = usd_contract(client).functions.transfer(address, 5).transact()
        return client.eth.wait_for_transaction_receipt(payment)["status"]

    founder_key = network.signer("bank-a")
    with open_provider("bank-a", founder_key) as founder:
        assert Web3(founder).eth.block_number > 0
        bank.admit()
        with open_provider(bank.name, bank.signer) as newcomer:
            assert transfer(newcomer, network.account("bank-a")) == 1
        with network.blocking_wallet(bank.name) as wallet:
            assert wallet.replace_keys([LocalSigner.generate().key])
        network.fund(bank.root, "0.01")  # returns once the books have the new key
        assert transfer(founder, bank.signer.address) == 1


@asynccontextmanager
async def sign_in(network: RunningNetwork, token: str) -> AsyncIterator[Callable]:
    """Yield a function that returns the HTML of a books page, after submitting any form."""
    context = ssl.create_default_context(cafile=network.folder / "books" / "keys" / "tls.crt")
    async with aiohttp.ClientSession(
        network.file.books[0].url,
        connector=aiohttp.TCPConnector(ssl=context),
        cookie_jar=aiohttp.CookieJar(unsafe=True),
        raise_for_status=True,
    ) as session:

        async def open_page(path: str, form: dict[str, str] | None = None, **query: str) -> str:
            async with session.get(path, params=query) as response:
                page = await response.text()
            if form is None:
                return page
            hidden_fields = dict(re.findall(r'hidden" name="(\w+)" value="(.*?)"', page))
            async with session.post(path, data=hidden_fields | form) as response:
                return await response.text()

        await open_page("/sign-in", form={"token": token})
        yield open_page


async def test_books_service_serves_admitted_bank_without_restart(
    network: RunningNetwork, bank: Applicant
) -> None:
    option = f'<option value="{bank.number}"'
    async with sign_in(network, network.token("regulator")) as open_as_supervisor:
        assert option not in await open_as_supervisor("/payments")
        await asyncio.to_thread(bank.admit)
        for path in ("/payments", "/accounts", "/compliance"):
            page = await open_as_supervisor(path, bank=str(bank.number))
            assert (option in page, "Unknown bank" in page) == (True, False), path
        assert bank.name in await open_as_supervisor("/queue", bank=str(bank.number))
        assert f"To or from {bank.name}" in await open_as_supervisor("/search", q=bank.name)
    token = network.token(bank.name)
    async with sign_in(network, token) as open_as_newcomer:
        assert bank.name in await open_as_newcomer(f"/accounts/{bank.root.hex()}")
    listing = json.loads(http_get(network, "books", "/v1/accounts", token))
    assert [account["account"] for account in listing["accounts"]] == [bank.root.hex()]
    async with network.wallet(bank.name) as newcomer:
        request = newcomer.request("1.00", "USD", "order-1")
    async with sign_in(network, network.token("bank-a")) as open_as_founder:
        page = await open_as_founder("/pay/request", form={"request": str(request)})
    assert ("order-1" in page, 'role="alert"' in page.partition("<main")[2]) == (True, False), page


class GrowingNetwork(LocalNetwork):
    """A network's folder, with one more bank than its network.json lists."""

    def __init__(self, bank: Applicant) -> None:
        super().__init__(bank.network.folder)
        self._participant = {"name": bank.name, "id": bank.number, "root_account": bank.root.hex()}

    @property
    def document(self) -> dict:
        document = super().document
        return document | {"participants": [*document["participants"], self._participant]}


def plan_gateway(network: LocalNetwork, name: str, bics: dict[str, str]) -> LocalGateway:
    """Return a gateway on a shard of its own, whose books.toml exists before the gateway does."""
    shard = network.folder / "shards" / name
    shard.mkdir(parents=True)
    books = tomllib.loads((network.folder / "books" / "books.toml").read_text())
    for key in books.keys() & BOOKS_PATH_SETTINGS:
        books[key] = str(network.folder / "books" / books[key])
    books |= {"banks": [str(network.bank_ids[name])], "database": f"sqlite:///{shard}/books.sqlite"}
    (shard / "books.toml").write_text(format_toml(books))
    return LocalGateway(network, name, books_template=shard, bics=bics)


async def start_shard(config: Path) -> None:
    async with open_store(config) as books:
        await books.database.write_durably(initialize_books, books.genesis)
    await index_blocks(config, 1)


def wait_for_message(gateway: LocalGateway, folder: str, *texts: str) -> None:
    def read_messages() -> list[str]:
        return [path.read_text() for path in gateway.place(folder).glob("*.xml")]

    def has_message() -> bool:
        return any(all(text in message for text in texts) for message in read_messages())

    wait_until(has_message, read_messages)


def test_running_gateway_exchanges_payments_with_admitted_banks_shard(
    network: RunningNetwork, bank: Applicant, request: pytest.FixtureRequest
) -> None:
    bics = {"bank-a": "BANKDEFF", bank.name: "BANKFRPP"}
    founder = plan_gateway(LocalNetwork(network.folder), "bank-a", bics)
    newcomer = plan_gateway(GrowingNetwork(bank), bank.name, bics)
    for gateway in founder, newcomer:
        request.addfinalizer(gateway.stop)
    asyncio.run(start_shard(newcomer.books_template / "books.toml"))  # before the admission
    set_up_gateways(founder)
    founder.start()
    bank.admit()
    # The network's folder can issue tokens only for founders.
    hub_token = issue_token(network, bank.number, Scope.GATEWAY, Scope.OUTBOX)
    with patch("localnet.gateway.issue_access_token", return_value=Mock(token=hub_token)):
        set_up_gateways(newcomer)
    newcomer.start()
    pairs = (founder, newcomer), (newcomer, founder)
    for gateway, partner in pairs:
        network.fund(gateway.account, "100.00", "EUR")
        code, output = run(f"iso trust {partner.folder}/hub-card.json --config {gateway.config}")
        assert (code, partner.bank in output) == (0, True), output
        payee = build_payee(partner.bank, partner.account, bic=bics[partner.bank])
        asyncio.run(gateway.add_payees([payee]))
    swapped_bics = {"BANKDEFF": "BANKFRPP", "BANKFRPP": "BANKDEFF"}
    for payer, payee in pairs:
        uetr = str(uuid.uuid4())
        message = build_message(uetr, "pacs.009.001.08")
        if payer is newcomer:
            message = re.sub("BANKDEFF|BANKFRPP", lambda bic: swapped_bics[bic[0]], message)
        payer.hand_in("order.xml", message.encode())
        wait_for_message(payer, "out", uetr, "ACSC")
        wait_for_message(payee, "received", uetr)


async def test_running_fraud_service_verifies_credential_of_admitted_bank(
    network: RunningNetwork, bank: Applicant
) -> None:
    config = Mock(network=network.folder, token=network.folder / "tokens" / "bank-a.jwt")
    access = ValidatorAccess(config, network.file.genesis)
    await access.reload()
    try:
        await asyncio.to_thread(bank.admit)
        async with network.wallet(bank.name) as newcomer:
            credential = newcomer.sign_payee_credential(bank.root, "Shop")
        assert await access.verify_payee_credential(str(credential), unix_ms()) == credential
        forged = structs.replace(credential, bank=999)
        assert await access.verify_payee_credential(str(forged), unix_ms()) is None
    finally:
        await access.close()


@pytest.mark.parametrize("runs_service", [False, pytest.param(True, marks=pytest.mark.long)])
def test_admitted_bank_sets_up_its_fraud_service(
    runs_service: bool,
    network: RunningNetwork,
    bank: Applicant,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> None:
    bank.admit()
    key = LocalSigner.generate()
    customer = network.open_account(bank.name, key)
    network.fund(customer, "10.00")
    enter_bank_folder(network, bank.name, tmp_path, monkeypatch)
    Path("payees.csv").write_text(f"name,account\nJonas Achterberg,{customer.hex()}\n")
    run_until(f"payees import payees.csv --as {bank.name}", ["added: 1"])
    set_up_screening(network, bank.name)
    run_until(f"compliance check --bank {bank.name}", ["ok      ledger"])
    if not runs_service:
        return
    service = ChildProcess.start("fraud", tallystick_command("fraud", "run"), tmp_path / "log")
    request.addfinalizer(service.stop)
    run_until(f"compliance check --bank {bank.name}", ["ok      service"])
    with network.blocking_wallet("bank-a") as founder:
        payment_request = founder.request("1.00", "USD", "order-1")
    with network.blocking_wallet(bank.name, customer, key) as wallet:
        assert wallet.pay_request(payment_request), "it settles only if it was screened"
