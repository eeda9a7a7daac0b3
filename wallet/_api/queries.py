"""What a wallet can be asked: balances, records, histories, statements, what comes in, how the nodes are.

The reading half of `Wallet`, which pays. Balances and records are proven; a history is what the books say, and each payment that comes
in has its verified receipt.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

from tallystick.network.proofs.state_records import ProvenRecord, key_of
from tallystick.network.proofs.statement_file import ProvenStatement
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.argument_checks import account_from, refusing
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.core.upgrade_readiness import Readiness, ReadyAnswer, readiness
from tallystick.wallet.errors import BadFile, Closed, NotSent
from tallystick.wallet.history.client import BooksClient, When, moment_text
from tallystick.wallet.history.entries import Entry, Statement
from tallystick.wallet.history.incoming import Incoming
from tallystick.wallet.reads.node_reader import Balance, NodeStatus, Reader
from tallystick.wallet.reads.protocol_level import NetworkLevel, ask_ready, network_level
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.transport.network_file import NetworkFile

BANKS_NAMED_MAX = 8
"""Banks that a message lists."""


class QueriesMixin:
    """The calls of `Wallet` that only read."""

    network: NetworkFile
    endpoints: Endpoints
    reader: Reader
    books: BooksClient
    own_account: AccountId | None
    signer: Signer | None
    terms: Terms
    now_ms: Callable[[], int]

    @property
    def account(self) -> AccountId:
        """Whom this wallet pays for. `BadFile` if it was told neither an account nor a key that has one."""
        if self.own_account is None:
            raise BadFile(
                "no account: the signer's key is no participant's root key",
                hint="Name the account that the key belongs to by --account (40 hex digits).",
            )
        return self.own_account

    def _find_account(self, account: AccountId | str | None) -> AccountId | None:
        if account is not None:
            return account_from(account)
        if self.signer is None:
            return None
        for participant in self.network.genesis.participants:
            if self.signer.key in participant.keys:
                return self.terms.root_account(participant.id)
        return None

    async def balance(
        self, account: AccountId | str | None = None, *, confirmed: bool = False
    ) -> Balance:
        """The proven balances of an account (default: this wallet's own). `NotFound` if no node knows it.

        A proof says what was true at `time_ms`. It holds what this wallet has paid, if a node that answers has that block.
        With `confirmed`, the node first asks a quorum whether it has missed anything, so that the answer holds whatever was
        final anywhere when this was called; `NotTaken` with NOT_CONFIRMED if no node reaches a quorum. With PBFT no f members
        can spoil that; but it is the asked node's word that it asked.
        """
        self._check_open()
        wanted = self.account if account is None else account_from(account)
        return await self.reader.balance(wanted, confirmed, self.terms)

    async def record(self, name: str) -> ProvenRecord:
        """One record of the certified state with its proof, verified; its `value` is None if it is proven that there is none.

        `name`: `account/` and 40 hex digits, `asset/USD`, `rules` or `members`.
        """
        self._check_open()
        with refusing():
            key_of(name)
        return await self.reader.record(name)

    async def history(
        self,
        account: AccountId | str | None = None,
        *,
        limit: int = 50,
        newest_first: bool = True,
        before: str | None = None,
        after: str | None = None,
        asset: str | None = None,
        counterparty: AccountId | str | None = None,
        since: When | None = None,
        until: When | None = None,
        status: str | None = None,
        id: PaymentId | str | None = None,  # noqa: A002
        receipts: bool = False,
    ) -> list[Entry]:
        """What came into an account (default: this wallet's own) and went out, each with the balance after it, as the network's books say.

        `before` and `after`: an entry's `place`, to go on from there. `since`, `until`: a day such as 2026-12-24, or a time; a plain
        day is one of the network's time zone. `counterparty`: an account, or a bank's name. `status`: settled, rejected, expired.
        It knows what this wallet has paid. With `receipts`, each line has been compared with its receipt: ask so before you ship, or pay again.
        """
        self._check_open()
        filters = {
            "before": before,
            "after": after,
            "asset": asset,
            "other": None if counterparty is None else self._account_or_bank(counterparty),
            "since": moment_text(since),
            "until": moment_text(until),
            "status": status,
            "id": id.hex() if isinstance(id, bytes) else id,
        }
        wanted = self.account if account is None else account_from(account)
        return await self.books.history(wanted, limit, newest_first, filters, receipts)

    async def statement(
        self, period: str, account: AccountId | str | None = None, *, asset: str | None = None
    ) -> Statement:
        """An account's statement over a day, a month or a year: `2026-12-24`, `2026-12`, `2026`. Of one with very many payments see
        `save_statement`."""
        self._check_open()
        wanted = self.account if account is None else account_from(account)
        return await self.books.statement(wanted, {"period": period, "asset": asset})

    async def save_statement(
        self,
        file: Path | str,
        period: str,
        account: AccountId | str | None = None,
        *,
        asset: str | None = None,
    ) -> int:
        """Save a statement of any length as `.csv`, `.xlsx`, `.json` or `.jsonl`, and return its bytes. If it breaks off, there is no file."""
        self._check_open()
        wanted = self.account if account is None else account_from(account)
        return await self.books.save(wanted, {"period": period, "asset": asset}, Path(file))

    async def proven_statement(
        self, period: str, account: AccountId | str | None = None
    ) -> ProvenStatement:
        """A statement that anybody verifies offline, and that shows whatever was left out. It covers at least the period, from one kept
        proof of the account to another: `NotFound` where none were kept, see `keep_proofs`."""
        self._check_open()
        wanted = self.account if account is None else account_from(account)
        return await self.books.proven(wanted, {"period": period})

    async def keep_proofs(
        self, account: AccountId | str | None = None, period: str | None = None
    ) -> None:
        """Have the books keep proofs of an account from now on, twice a day, for statements that prove themselves.

        With a `period` that is over, such as "2026-11", they make those of that time, too: until then `proven_statement` raises `NotFound`.
        """
        self._check_open()
        wanted = self.account if account is None else account_from(account)
        await self.books.keep_proofs(wanted, period)

    def incoming(
        self,
        account: AccountId | str | None = None,
        *,
        after: str | None = None,
        asset: str | None = None,
        receipts: bool = True,
    ) -> Incoming:
        """Each payment that comes into an account (default: this wallet's own), as soon as it is final, with its verified receipt.

            async for payment in wallet.incoming():
                print(payment.amount, payment.asset, payment.id)

        With `async with wallet.incoming() as payments` nothing is missed from that line on.
        It connects again by itself; after `Patience.unreachable_s` without books it raises `Unreachable`, and goes on where it was when it is asked
        again. `after`: the `place` of the last payment that you have dealt with; "0": everything that ever
        came in; None: from now on. Store the place together with your own work, and each payment is handled once. Who begins with None stores
        `payments.place` at once: else a restart before the first payment begins at a later "now". `receipts` False: do not verify,
        as a token bound to accounts must at protocol level 1. Returned funds of a held payment, and
        entries of a later release that cannot be verified, are skipped.
        """
        self._check_open()
        wanted = self.account if account is None else account_from(account)
        return self.books.incoming(wanted, after, asset, receipts)

    async def status(self) -> list[NodeStatus]:
        """Every node's word about itself, in the order of the network file."""
        self._check_open()
        return await self.reader.status()

    def _account_or_bank(self, counterparty: AccountId | str) -> str:
        """Return the account, or the number of the bank of this name, as the books read it."""
        banks = self.network.genesis.participants
        named = str(counterparty).strip().casefold()
        for bank in banks:
            if bank.name.casefold() == named:
                return str(bank.id)
        try:
            return account_from(counterparty).hex()
        except NotSent:
            names = ", ".join(bank.name for bank in banks[:BANKS_NAMED_MAX])
            detail = f"{counterparty!r} is neither an account (40 hex digits) nor a bank, such as {names}"
            raise NotSent(RejectReason.BAD_FIELD, detail) from None

    async def level(self) -> NetworkLevel:
        """The level of the network, and which one each node's release knows: who is missing before the next one."""
        self._check_open()
        return network_level(await self.status(), await self._members_now())

    async def ready(self, level: int, given: Sequence[ReadyAnswer] = ()) -> Readiness:
        """Have the members' nodes sign that they are ready for a level, and say who is missing and why.

        What they sign counts for an hour at most. `given`: what others have collected. A node signs for a token with the scope operate, and
        for the governor's.
        """
        self._check_open()
        answers, why = await ask_ready(self.endpoints, level)
        members, terms = await self._members_now(), self.terms
        return readiness(
            level, (*given, *answers), members, terms.chain, terms.lane, self.now_ms(), why
        )

    async def _members_now(self) -> MemberSet:
        """The members of the present epoch, as a quorum certified them."""
        await self.reader.record("members")
        return self.reader.members

    def _check_open(self) -> None:
        if self.endpoints.closed:
            raise Closed("this wallet is closed: nothing was sent")
