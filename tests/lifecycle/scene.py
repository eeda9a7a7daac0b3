"""One network with its books service, on which every history is played once through each sender."""

import asyncio
import json
import time
import uuid
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from datetime import UTC, date, datetime
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import urlsplit

from typer.testing import CliRunner, Result

from tallystick import LocalSigner, Wallet
from tallystick.__main__ import app
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.network.wire.ids import AccountId
from tallystick.services.books.config import load_config
from tallystick.services.books.processes import open_books
from tallystick.services.books.read_snapshot import Books
from tallystick.testing import RunningNetwork
from tallystick.wallet.blocking import BlockingWallet
from tests.lifecycle.actions import act, lift_restrictions
from tests.lifecycle.histories import ASSET, POLICY, History, received
from tests.lifecycle.views import Account, Payment, decimal
from tests.security.edge import Edge
from tests.unit.cli.whole_command import have_whole_command

if TYPE_CHECKING:
    from tests.lifecycle.clients import WebhookReceiver
    from tests.lifecycle.senders import Sender

T = TypeVar("T")

PAYER_BANK, PAYEE_BANK, ISSUER = "bank-a", "bank-b", "central-bank"
MARKER_ASSET = "USD"
"""Each account that is read finally receives one cent of it. A stream is complete at that entry,
and a reader that stops earlier never reaches it."""
PATIENCE_S = 90


class Scene:
    """The running network, and the clients that the adapters share."""

    def __init__(self, net: RunningNetwork, stack: ExitStack, receiver: "WebhookReceiver") -> None:
        self.net, self.stack, self.webhook_receiver = net, stack, receiver
        self.senders: dict[str, Sender] = {}
        self.books_config = net.folder / "books" / "books.toml"
        self.node = self._edge(net.file.endpoints[0].url, f"nodes/{net.running[0]}")
        self.indexer = self._edge(net.file.books[0].url, "books")
        self.signer = net.signer(PAYER_BANK)
        """The key of the payers' accounts. Every account has the key of its bank's root account."""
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
        self._shared: dict[object, Any] = {}
        self.books = self.run(self._open_books())
        """The books' database, as the relay and the gateway open it."""

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        return self._runner.run(asyncio.wait_for(work, PATIENCE_S))

    def shared(self, make: Callable[..., T], *arguments: object) -> T:
        """Return `make(scene, *arguments)`, which is called only once."""
        if (make, arguments) not in self._shared:
            self._shared[make, arguments] = make(self, *arguments)
        return self._shared[make, arguments]

    def wallet(self, account: Account) -> BlockingWallet:
        """Return a wallet for the account, with its bank's token."""
        return self.shared(_wallet, account.bank, account.id)

    def root(self, bank: str) -> Account:
        return Account(self.net.account(bank), bank, ())

    def command(self, account: Account, *words: object, as_json: bool = True) -> Result:
        """Run `tallystick WORDS` as the account's bank."""
        have_whole_command()
        who = "--network", self.net.folder, "--as", account.bank, *["--json"] * as_json
        return CliRunner().invoke(app, [str(each) for each in (*words, *who)])

    def get(self, server: Edge, path: str, bank: str = PAYER_BANK) -> bytes:
        reply = server.call("GET", path, token=self.net.token(bank))
        assert reply.status == 200, reply.body
        return reply.body

    @property
    def days(self) -> list[date]:
        """The days on which the payments were made: two if the test runs over midnight."""
        return sorted({self._first_day, self._last_day})

    def play(self, histories: Sequence[History], senders: "dict[str, Sender]", read: str) -> None:
        """Play each history through each sender that supports it. Readers use those of `read`."""
        self.senders = senders
        self._prepare_network()
        plan = [
            (name, history)
            for history in sorted(histories, key=lambda each: "expire" not in each.actions)
            for name, sender in senders.items()
            if sender.supports(history)
        ]
        payments = self.run(self._open_accounts([history for _, history in plan]))
        self.payments = {
            (name, history.name): payment
            for (name, history), payment in zip(plan, payments, strict=True)
        }
        # Only four accounts of a bank can queue at once, so those histories take turns. The one
        # that stays queued goes last.
        later = [it for it in histories if it.order.kind == "queue" and "expire" not in it.actions]
        self._play_round([(name, history) for name, history in plan if history not in later])
        for turn in sorted(later, key=lambda each: not each.actions):
            self._play_round([(name, history) for name, history in plan if history == turn])
        marked = [self.payments[read, history.name] for history in histories]
        for payment in marked:
            lift_restrictions(self, payment)
        self.height = self.run(self._mark([each for one in marked for each in one.accounts]))
        self.wait_for_books(self.height)
        self._last_day = datetime.now(UTC).date()

    def _play_round(self, plan: list[tuple[str, History]]) -> None:
        """Send every order, and then take the actions, with the first orders' last."""
        for name, history in plan:
            sender, payment = self.senders[name], self.payments[name, history.name]
            for action in history.before:
                act(self, action, sender, payment)
            payment.response = sender.send(payment)
        self.wait_for_books(self.reviewer.balance(confirmed=True).height)
        for name, history in reversed(plan):
            for action in history.actions:
                act(self, action, self.senders[name], self.payments[name, history.name])

    def _prepare_network(self) -> None:
        net, key = self.net, LocalSigner.generate()
        net.raise_to_latest_level()
        assert self.wallet(self.root(ISSUER)).change(POLICY)
        desk = net.open_account(PAYER_BANK, key)
        assert self.wallet(self.root(PAYER_BANK)).appoint([desk])
        self.reviewer = self.stack.enter_context(net.blocking_wallet(PAYER_BANK, desk, key))

    async def _open_accounts(self, histories: list[History]) -> list[Payment]:
        async with (
            self.net.wallet(PAYER_BANK) as payer_bank,
            self.net.wallet(PAYEE_BANK) as payee_bank,
            self.net.wallet(ISSUER) as issuer,
        ):
            banks = {PAYER_BANK: payer_bank, PAYEE_BANK: payee_bank}
            redemptions = [each for each in histories if each.order.kind == "redemption"]
            # The issuer has only one account, so it shows every sender's redemption.
            issued = [step for each in redemptions for step in received(each.funds)]
            steps = (*issued, *(step for each in redemptions for step in each.payer))
            issuers_own = Account(issuer.account, ISSUER, steps)
            self.opening_records[issuer.account] = await _record(issuer, issuer.account)

            async def open_at(bank: str, tier: int = 1) -> AccountId:
                opened = (
                    await banks[bank].open_account([banks[bank].signer.key], tier=tier)
                ).opened
                self.opening_records[opened] = await _record(banks[bank], opened)
                return opened

            async def prepare(history: History) -> Payment:
                is_seizure, payer = history.order.kind == "seizure", issuers_own
                if history not in redemptions:
                    opened = await open_at(PAYER_BANK, history.tier)
                    payer = Account(opened, PAYER_BANK, received(history.funds) + history.payer)
                assert await issuer.issue(payer.id, decimal(history.funds), ASSET)
                bank, payees = PAYER_BANK if is_seizure else PAYEE_BANK, []
                # Legs are in ascending order of account.
                accounts = sorted([await open_at(bank) for _ in history.payees])
                for opened, steps in zip(accounts, history.payees, strict=True):
                    funding = received(history.payee_funds) if history.payee_funds else ()
                    if funding:
                        assert await issuer.issue(opened, decimal(history.payee_funds), ASSET)
                    payees.append(Account(opened, bank, funding + steps))
                uetr = str(uuid.uuid4())
                id_ = payment_id("pacs.008", uetr)
                self.uetrs[id_] = uetr
                sender = self.root(PAYER_BANK) if is_seizure else payer
                return Payment(history, payer, tuple(payees), id_, sender)

            return await _gather_in_turns(map(prepare, histories))

    async def _mark(self, accounts: list[Account]) -> int:
        async with self.net.wallet("central-bank") as issuer:
            issues = (issuer.issue(each.id, "0.01", MARKER_ASSET) for each in accounts)
            outcomes = await _gather_in_turns(issues)
        assert all(outcomes)
        return max(each.height for each in outcomes)

    async def _open_books(self) -> Books:
        database = open_books(load_config(self.books_config), self.books_config)
        self.stack.callback(lambda: self.run(database.close()))
        return Books(database, self.net.file.genesis)

    def wait_for_books(self, height: int) -> None:
        until(lambda: json.loads(self.get(self.indexer, "/v1/status"))["height"] >= height)

    def _edge(self, url: str, folder: str) -> Edge:
        certificate = (self.net.folder / folder / "keys" / "tls.crt").read_text()
        return Edge("127.0.0.1", urlsplit(url).port, certificate, PATIENCE_S)


def until(condition: Callable[[], object]) -> None:
    """Poll a server's state until the condition holds."""
    deadline_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline_s, "the condition never held"
        time.sleep(0.05)


async def _record(wallet: Wallet, account: AccountId) -> ProvenRecord:
    return await wallet.record(f"account/{account.hex()}")


def _signer(scene: Scene, bank: str) -> LocalSigner:
    return scene.net.signer(bank)


def _wallet(scene: Scene, bank: str, account: AccountId) -> BlockingWallet:
    signer = scene.shared(_signer, bank)
    return scene.stack.enter_context(scene.net.blocking_wallet(bank, account, signer))


async def _gather_in_turns(calls):
    """Await wallet calls, fewer at a time than a wallet has connections, and return the results."""
    slots = asyncio.Semaphore(16)

    async def run(call):
        async with slots:
            return await call

    return await asyncio.gather(*map(run, calls))
