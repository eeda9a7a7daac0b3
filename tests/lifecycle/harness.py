"""One network with its books services, on which each history is played once through each sender."""

import asyncio
import json
import uuid
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import ExitStack
from datetime import UTC, date, datetime
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal, TypeVar
from urllib.parse import urlsplit

from typer.testing import CliRunner, Result

from localnet.bulk_client import load_root_signer
from localnet.network import BOOKS, LocalNetwork
from localnet.waiting import TIMEOUT_S
from tallystick import LocalSigner, Wallet
from tallystick.__main__ import app
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.ids import AccountId
from tallystick.services.database.read_snapshot import Books
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.keys.signers import Signer
from tallystick.wallet.transport.connection import Connecting
from tallystick.wallet.transport.network_file import NetworkFile
from tests.lifecycle.actions import lift_restrictions, perform_action
from tests.lifecycle.histories import ASSET, POLICY, History, received_steps
from tests.lifecycle.views import Account, Payment, format_decimal
from tests.replication import allow_lag, wait_until_replicated
from tests.security.raw_client import RawHttpsClient

if TYPE_CHECKING:
    from tests.lifecycle.clients import WebhookReceiver
    from tests.lifecycle.senders import Sender

T = TypeVar("T")
Role = Literal["account-opener", "credential-signer", "issuer", "officer"]

PAYER_BANK, PAYEE_BANK, ISSUER = "bank-a", "bank-b", "central-bank"
MARKER_ASSET = "EUR"
"""Each account that is read finally receives one cent of it. A stream is complete at that entry,
and a reader that stops earlier never reaches it."""


class Site:
    """The folder, keys, node and books service of one bank, whose root key does everything.

    Banks may share a folder. `tests/production` has a subclass for banks with delegated roles.
    """

    def __init__(self, files: LocalNetwork, bank: str, follows_feed: bool = False) -> None:
        self.files, self.folder, self.bank = files, files.folder, bank
        self.feed_bank = bank if follows_feed else None
        self.file, self.token = NetworkFile.load(files.folder), files.token(bank)
        self.books_config = files.node_folder(BOOKS) / "books.toml"
        self.node, self.indexer = self._make_edge(files.members[0]), self._make_edge(BOOKS)
        self.client_name = bank
        """The name under which the CLI and the npm package find `signer` and a token."""

    def _make_edge(self, name: str) -> RawHttpsClient:
        url, certificate = self.files.get_endpoint(name)
        return RawHttpsClient("127.0.0.1", urlsplit(url).port, certificate.read_text())

    @cached_property
    def signer(self) -> LocalSigner:
        """The key of every account that the test opens at the bank."""
        return load_root_signer(self.files, self.client_name)

    def get_role_account(self, role: Role) -> AccountId:
        """Return the account that acts for the bank in a role."""
        return Terms.of(self.file.genesis).root_account(self.files.bank_ids[self.bank])

    def get_signer(self, account: AccountId) -> Signer:
        return self.signer

    def connect(self, role: Role) -> "Connecting[Wallet]":
        account = self.get_role_account(role)
        return Wallet.connect(self.file, self.get_signer(account), account, self.token)

    def open_wallet(self, account: AccountId) -> BlockingWallet:
        return BlockingWallet.connect(self.file, self.get_signer(account), account, self.token)

    def open_reviewer_wallet(self) -> BlockingWallet:
        """Return the wallet of a reviewer who is not the `officer`."""
        key = LocalSigner.generate()
        with self.open_wallet(self.get_role_account("officer")) as bank:
            account = bank.open_account([key.key], tier=1).opened
            assert bank.set_reviewers([account])
        return BlockingWallet.connect(self.file, key, account, self.token)

    def appoint_settlement_account(self, account: AccountId) -> None:
        """A bank has one settlement account. Its queued payments stay when the role passes on."""
        with self.open_wallet(self.get_role_account("officer")) as bank:
            assert bank.assign_bank_role("settlement-account", account)

    def sign_payee_credential(self, wallet: BlockingWallet, account: AccountId) -> object:
        return wallet.sign_payee_credential(account, "Corner Shop")

    def register_accounts(self, accounts: Sequence[Account]) -> None:
        """Learn of new accounts, before they pay or are paid."""


class LifecycleHarness:
    """The running network, and the clients that the adapters share."""

    def __init__(
        self, sites: Mapping[str, Site], stack: ExitStack, receiver: "WebhookReceiver"
    ) -> None:
        self.sites, self.stack, self.webhook_receiver = sites, stack, receiver
        self.bank_ids = sites[PAYER_BANK].files.bank_ids
        self.is_pruned = False
        """Whether the nodes have pruned the blocks of all histories."""
        self.senders: dict[str, Sender] = {}
        self.opening_records: dict[bytes, ProvenRecord] = {}
        """The proof of each account before it was funded."""
        self.payments: dict[tuple[str, str], Payment] = {}
        """By the names of sender and history."""
        self.uetrs: dict[bytes, str] = {}
        """By payment id. Ids derive from UETRs, so that the gateway can send any payment."""
        self.height = 0
        """The block of the last marker."""
        self._first_day = self._last_day = datetime.now(UTC).date()
        self._runner = stack.enter_context(asyncio.Runner())
        self._cache: dict[object, Any] = {}

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        return self._runner.run(asyncio.wait_for(work, TIMEOUT_S))

    def get_or_create(self, factory: Callable[..., T], *arguments: object) -> T:
        """Return `make(scene, *arguments)`, which is called only once."""
        if (factory, arguments) not in self._cache:
            self._cache[factory, arguments] = factory(self, *arguments)
        return self._cache[factory, arguments]

    def get_wallet(self, account: Account) -> BlockingWallet:
        """Return a wallet for the account, with its bank's token."""
        return self.get_or_create(_open_wallet, account.bank, account.id)

    def get_role_account(self, bank: str, role: Role) -> Account:
        return Account(self.sites[bank].get_role_account(role), bank, ())

    def get_role_wallet(self, bank: str, role: Role) -> BlockingWallet:
        return self.get_wallet(self.get_role_account(bank, role))

    def get_token(self, bank: str) -> str:
        return self.sites[bank].token

    def get_books(self, bank: str) -> Books:
        """Return the database of the bank's books, as the relay and the gateway open it."""
        return self.get_or_create(open_site_books, self.get_books_site(bank))

    def get_books_site(self, bank: str) -> Site:
        """Return the first of the sites that share the bank's books service."""
        config = self.sites[bank].books_config
        return next(site for site in self.sites.values() if site.books_config == config)

    def connect(self, bank: str) -> "Connecting[Wallet]":
        """Connect an asynchronous wallet for the issuer, or for a bank's account opener."""
        return self.sites[bank].connect("issuer" if bank == ISSUER else "account-opener")

    def run_cli(self, account: Account, *args: object, as_json: bool = True) -> Result:
        """Run `tallystick WORDS` as the account's bank."""
        site = self.sites[account.bank]
        common_args = (
            "--network",
            site.folder,
            "--as",
            site.client_name,
            *(["--json"] if as_json else []),
        )
        return CliRunner().invoke(app, [str(arg) for arg in (*args, *common_args)])

    def get_from_books(self, path: str, bank: str) -> bytes:
        reply = self.sites[bank].indexer.call("GET", path, token=self.get_token(bank))
        assert reply.status == 200, reply.body
        return reply.body

    def get_from_node(self, path: str, bank: str) -> bytes:
        """Query the bank's node. Once that has pruned, it must refer the client to the books."""
        reply = self.sites[bank].node.call("GET", path, token=self.get_token(bank))
        if self.is_pruned and reply.status == 410:
            if not path.startswith("/v1/transactions/"):
                return self.get_from_books(path, bank)
            # The books service reports a transaction's status under another route.
            payment = json.loads(
                self.get_from_books(path.replace("transactions", "payments"), bank)
            )
            state = "waiting" if payment["status"] in ("held", "queued") else "final"
            return json.dumps(payment | {"state": state}).encode()
        assert reply.status == 200, reply.body
        return reply.body

    @property
    def days(self) -> list[date]:
        """The days on which the payments were made: two if the test runs over midnight."""
        return sorted({self._first_day, self._last_day})

    @allow_lag()  # holds expire within seconds, so each round waits only once
    def run_histories(
        self,
        histories: Sequence[History],
        senders: "dict[str, Sender]",
        reader_source: str,
        has_short_holds: bool = False,
    ) -> None:
        """Play each history through each sender that supports it. Readers use those of
        `reader_source`. With `has_short_holds`, a held payment is decided before the next is sent.
        """
        self.senders |= senders
        bank_ids = self.bank_ids[PAYER_BANK], self.bank_ids[PAYEE_BANK]
        histories = [history.order_by_bank(*bank_ids) for history in histories]
        plan = [
            (name, history)
            for history in sorted(
                histories, key=lambda candidate: "expire" not in candidate.actions
            )
            for name, sender in senders.items()
            if sender.supports(history)
        ]
        payments = self.prepare_payments([history for _, history in plan])
        self.payments |= {
            (name, history.name): payment
            for (name, history), payment in zip(plan, payments, strict=True)
        }
        # Only four accounts of a bank can queue at once, so those histories take turns. The one
        # that stays queued goes last.
        queued_histories = [
            item
            for item in histories
            if item.order.kind == "queue" and "expire" not in item.actions
        ]
        held_histories = [
            item
            for item in histories
            if has_short_holds and item.order.may_wait and "expire" not in item.actions
        ]
        separate_histories = (*queued_histories, *held_histories)
        self._run_round([turn for turn in plan if turn[1] not in separate_histories])
        for turn in plan:
            if turn[1] in held_histories:
                self._run_round([turn])
        for queued_history in sorted(queued_histories, key=lambda candidate: not candidate.actions):
            self._run_round(
                [(name, history) for name, history in plan if history == queued_history]
            )
        read_payments = [self.payments[reader_source, history.name] for history in histories]
        for payment in read_payments:
            lift_restrictions(self, payment)
        self.height = self.run(
            self._issue_markers(
                [candidate for read_payment in read_payments for candidate in read_payment.accounts]
            )
        )
        wait_until_replicated()
        self._last_day = datetime.now(UTC).date()

    def _run_round(self, plan: list[tuple[str, History]]) -> None:
        """Send every order, and then take the actions, with the first orders' last."""
        for name, history in plan:
            sender, payment = self.senders[name], self.payments[name, history.name]
            for action in history.before:
                perform_action(self, action, sender, payment)
            payment.response = sender.send(payment)
        wait_until_replicated()
        for name, history in reversed(plan):
            for action in history.actions:
                perform_action(self, action, self.senders[name], self.payments[name, history.name])

    def prepare_network(self) -> None:
        """Set the limits that the table assumes."""
        assert self.get_role_wallet(ISSUER, "issuer").apply_change(POLICY)
        self.reviewer = self.stack.enter_context(self.sites[PAYER_BANK].open_reviewer_wallet())

    def prepare_payments(
        self, histories: Sequence[History], shared_payer: Account | None = None
    ) -> list[Payment]:
        """Open and fund the accounts of each history. A `shared_payer` is not funded."""
        payments = self._runner.run(self._open_accounts(histories, shared_payer))
        wait_until_replicated()
        accounts = {account for payment in payments for account in payment.accounts}
        for site in self.sites.values():
            site.register_accounts(list(accounts - {shared_payer}))
        return payments

    async def _open_accounts(
        self, histories: Sequence[History], shared_payer: Account | None
    ) -> list[Payment]:
        async with (
            self.connect(PAYER_BANK) as payer_bank,
            self.connect(PAYEE_BANK) as payee_bank,
            self.connect(ISSUER) as issuer,
        ):
            banks = {PAYER_BANK: payer_bank, PAYEE_BANK: payee_bank}
            redemptions = [history for history in histories if history.order.kind == "redemption"]
            # The issuer has only one account, so it shows every sender's redemption.
            issuance_steps = [
                step for history in redemptions for step in received_steps(history.funds)
            ]
            steps = (*issuance_steps, *(step for history in redemptions for step in history.payer))
            issuer_account = Account(issuer.account, ISSUER, steps)
            self.opening_records[issuer.account] = await _fetch_account_record(
                issuer, issuer.account
            )

            async def open_account(bank: str, tier: int = 1) -> AccountId:
                account_id = (
                    await banks[bank].open_account([self.sites[bank].signer.key], tier=tier)
                ).opened
                self.opening_records[account_id] = await _fetch_account_record(
                    banks[bank], account_id
                )
                return account_id

            async def prepare_payment(history: History) -> Payment:
                is_seizure, payer = history.order.kind == "seizure", shared_payer or issuer_account
                if history not in redemptions and not shared_payer:
                    account_id = await open_account(PAYER_BANK, history.tier)
                    payer = Account(
                        account_id, PAYER_BANK, received_steps(history.funds) + history.payer
                    )
                assert shared_payer or await issuer.issue(
                    payer.id, format_decimal(history.funds), ASSET
                )
                bank, payees = PAYER_BANK if is_seizure else PAYEE_BANK, []
                # Legs are in ascending order of account.
                accounts = sorted([await open_account(bank) for _ in history.payees])
                for account_id, steps in zip(accounts, history.payees, strict=True):
                    funding = received_steps(history.payee_funds) if history.payee_funds else ()
                    if funding:
                        assert await issuer.issue(
                            account_id, format_decimal(history.payee_funds), ASSET
                        )
                    payees.append(Account(account_id, bank, funding + steps))
                uetr = str(uuid.uuid4())
                id_ = derive_payment_id("pacs.008", uetr)
                self.uetrs[id_] = uetr
                sender = self.get_role_account(PAYER_BANK, "officer") if is_seizure else payer
                return Payment(history, payer, tuple(payees), id_, sender)

            return await _gather_in_turns(map(prepare_payment, histories))

    async def _issue_markers(self, accounts: list[Account]) -> int:
        async with self.connect(ISSUER) as issuer:
            issues = (issuer.issue(account.id, "0.01", MARKER_ASSET) for account in accounts)
            outcomes = await _gather_in_turns(issues)
        assert all(outcomes)
        return max(outcome.height for outcome in outcomes)


async def _fetch_account_record(wallet: Wallet, account: AccountId) -> ProvenRecord:
    return await wallet.state_record(f"account/{account.hex()}")


def open_site_books(harness: LifecycleHarness, site: Site) -> Books:
    database = open_books(load_config(site.books_config), site.books_config)
    harness.stack.callback(lambda: harness.run(database.close()))
    return Books(database, site.file.genesis)


def _open_wallet(harness: LifecycleHarness, bank: str, account: AccountId) -> BlockingWallet:
    return harness.stack.enter_context(harness.sites[bank].open_wallet(account))


async def _gather_in_turns(calls):
    """Await wallet calls, fewer at a time than a wallet has connections, and return the results."""
    slots = asyncio.Semaphore(16)

    async def run(call):
        async with slots:
            return await call

    return await asyncio.gather(*map(run, calls))
