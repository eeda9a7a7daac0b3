"""`Wallet`: one account, one signer, several nodes. It returns only what it has verified, and raises an error for the rest.

    async with Wallet.connect("network.json", signer, token=token) as wallet:
        outcome = await wallet.pay(creditor, "4.00", "USD")

Decided here: the calls of an app. Not here: sending to node after node (`submission.retry`), verification (`verification.response_checks`), many at once (`bulk`).
"""

import secrets
import time
from collections.abc import Callable, Sequence
from decimal import Decimal
from pathlib import Path
from types import TracebackType
from typing import Self, TypeVar

from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.ids import AccountId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet._api.holds import HoldsMixin
from tallystick.wallet._api.payment_requests import PaymentRequestsMixin
from tallystick.wallet.argument_checks import (
    account_from,
    id_from,
    milliseconds,
    names_from,
    refusing,
    token_from,
)
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.core.outcomes import (
    FinalOutcome,
    Outcome,
    Pending,
    Reference,
    before,
)
from tallystick.wallet.core.signed_transaction import Signed, names_of, seal
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import (
    WalletError,
)
from tallystick.wallet.history.client import BooksClient
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.submission.bulk import Bulk, BulkWait
from tallystick.wallet.submission.idempotency import Earlier
from tallystick.wallet.submission.outcome_lookup import Resolving
from tallystick.wallet.submission.retry import Wait
from tallystick.wallet.submission.used_ids import UsedIds
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.connection import Connecting
from tallystick.wallet.transport.endpoints import PATIENCE, Endpoints, Timeouts
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.transport.tls import Credentials
from tallystick.wallet.verification.payee_credentials import Badges
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")


class Wallet(PaymentRequestsMixin, HoldsMixin):
    """Pays and reads for one account. Use it in one event loop only; close it, or use it with `async with`."""

    def __init__(
        self,
        network: NetworkFile | Path | str,
        signer: Signer | None = None,
        account: AccountId | str | None = None,
        token: str | AppToken | None = None,
        *,
        certificate: tuple[Path, Path] | None = None,
        patience: Timeouts = PATIENCE,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        """Reads the files and opens no connection. The arguments are those of `connect`."""
        self.network = network if isinstance(network, NetworkFile) else NetworkFile.load(network)
        genesis = self.network.genesis
        self.terms = Terms.of(genesis)
        self.digester = Digester(Domain(self.terms.chain, genesis_hash(genesis)))
        self.checker = Checker(genesis)
        self.signer = signer
        self.now_ms = now_ms
        self.own_account = self._find_account(account)
        chain, key = certificate or (None, None)
        self.endpoints = Endpoints(
            self.network.balancers or self.network.endpoints,
            Credentials(token_from(token), chain, key),
            patience,
            watched=self.network.observers,
            behind=self.network.endpoints if self.network.balancers else (),
        )
        self.reader = Reader(self.endpoints, self.checker, self.terms, now_ms)
        books = self.network.books_balancers or self.network.books
        self.books = BooksClient(books, self.endpoints, self.checker, self.terms)
        self.used_ids = UsedIds(self.endpoints, self.reader, self.checker, self.books)
        self.badges = Badges(self.endpoints, self.checker, self.digester, now_ms)
        self._earlier = Earlier(self.reader, self.checker, self.used_ids)

    @classmethod
    def connect(
        cls,
        network: NetworkFile | Path | str,
        signer: Signer | None = None,
        account: AccountId | str | None = None,
        token: str | AppToken | None = None,
        *,
        certificate: tuple[Path, Path] | None = None,
        patience: Timeouts = PATIENCE,
    ) -> "Connecting[Self]":
        """`await` it or use it with `async with`. Checks that a node answers and speaks for this genesis file.

        `network`: network.json or its folder. `account`: who pays (40 hex digits); without it, the root account of the
        participant to whom the signer's key belongs. `token`: bearer token, or an `AppToken` that gets its own; `certificate`: (certificate, key) files.
        Raises `BadFile`, `Unreachable`, `Denied`, `WrongNetwork`.
        """
        return Connecting(
            lambda: cls(network, signer, account, token, certificate=certificate, patience=patience)
        )

    async def pay(
        self,
        creditor: AccountId | str,
        amount: str | Decimal,
        asset: str,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        settle_by_ms: int = 0,
        payload_root: bytes = bytes(32),
        wait: Wait = "final",
        timeout_s: float | None = None,
        keep: Callable[[Signed], None] | None = None,
        may_wait: bool = False,
    ) -> Outcome:
        """Pay. Returns `Settled` or `Rejected` (verified), `Expired` (on evidence), or what `wait` asked for.

        `id`: 32 bytes, or text (64 hex digits, a UETR, a reference); random if absent. Under an id that this account has used nothing is
        paid again: the same payment gets its first outcome, another one `Rejected`, or `NotSent` after two days, with ID_TAKEN. Before it
        signs, the wallet asks who remembers (`used_ids`). Where all nodes have pruned their blocks and the network has no books, an id
        counts for as long as the ledger reserves it: twice `max_validity_ms` of genesis, two days unless it says otherwise.
        `valid_for_s`: how long it may be ordered; 600, or what the network allows.
        `keep` is called with the signed transaction before it is sent. With it, `resolve` can prove that a lost payment was never ordered.
        `may_wait`: where a rule objects, the payment waits for a person of its bank, with its money set aside, and the call returns `Interim`;
        `end_of` waits for the end. It may wait for `valid_for_s`, or as long as the network allows (a day). The network needs level 3.
        Raises `NotTaken` (refused before ordering), `OutcomeUnknown` (ask again with its reference), `Unreachable`, `Denied`.
        Limit the time with `timeout_s`: if you cancel the call instead, you can ask for the outcome only by an `id` that you gave.
        """
        await self._know(asset)
        if may_wait:
            named = creditor, amount, asset, id, valid_for_s, payload_root
            return await self._pay_or_wait(*named, wait=wait, timeout_s=timeout_s, keep=keep)
        with refusing():
            transaction = tx_builder.transfer(
                self.terms,
                account=self.account,
                creditor=account_from(creditor),
                amount=amount,
                asset=asset,
                id=id_from(id),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
                settle_by_ms=settle_by_ms,
                payload_root=payload_root,
            )
        return await self._sign_and_send(transaction, id is not None, wait, timeout_s, keep)

    async def issue(
        self,
        creditor: AccountId | str,
        amount: str | Decimal,
        asset: str,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
    ) -> Outcome:
        """Create an amount in `creditor`; the wallet's account must be the asset's issuer. As `pay` otherwise."""
        await self._know(asset)
        with refusing():
            transaction = tx_builder.issue(
                self.terms,
                account=self.account,
                creditor=account_from(creditor),
                amount=amount,
                asset=asset,
                id=id_from(id),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
            )
        return await self._sign_and_send(transaction, id is not None, wait, timeout_s)

    async def open_account(
        self,
        keys: Sequence[bytes],
        threshold: int = 1,
        tier: int = 0,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
    ) -> Outcome:
        """Open an account of this participant; `Settled.opened` is its id. The wallet's account must be the root one."""
        with refusing():
            transaction = tx_builder.open_account(
                self.terms,
                account=self.account,
                keys=keys,
                threshold=threshold,
                tier=tier,
                seed=secrets.token_bytes(16),
                id=id_from(id),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
            )
        return await self._sign_and_send(transaction, id is not None, wait, timeout_s)

    async def replace_keys(
        self,
        keys: Sequence[bytes],
        threshold: int = 1,
        *,
        holder: AccountId | str | None = None,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        payload_root: bytes = bytes(32),
        wait: Wait = "final",
        timeout_s: float | None = None,
    ) -> Outcome:
        """Replace an account's keys by these (33 bytes each). The account is this wallet's, or `holder` if this wallet has the root account
        of the same participant. What the old keys have signed can no longer settle."""
        with refusing():
            transaction = tx_builder.replace_keys(
                self.terms,
                account=self.account,
                holder=self.account if holder is None else account_from(holder),
                keys=keys,
                threshold=threshold,
                id=id_from(id),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
                payload_root=payload_root,
            )
        return await self._sign_and_send(transaction, id is not None, wait, timeout_s)

    async def submit_many(
        self,
        transactions: Sequence[Signed | Transaction],
        *,
        sent_before: frozenset[int] = frozenset(),
        timeout_s: float | None = None,
        progress: Callable[[int], None] | None = None,
        ended: Callable[[int, FinalOutcome | WalletError], None] | None = None,
        wait: BulkWait = "final",
    ) -> list[FinalOutcome | WalletError]:
        """Send many transactions at once, spread over all nodes. Returns one outcome or error for each, in order.

        `progress` is called with the number that are done, `ended` with the position and the outcome or error of each as soon as it is
        known, so an interrupted call loses nothing. `sent_before`: positions of transactions that an earlier call may have sent. They may
        have settled, even if their deadline has passed. With `wait="ordered"`, the result of a held payment is the
        error `Held`, whose `outcome` is the `Interim`; by default the call waits for its end.
        """
        self._check_open()
        with refusing():
            sealed = [
                each if isinstance(each, Signed) else seal(each, self.digester)
                for each in transactions
            ]
        height = await self._earlier.height() if sent_before else 0
        bulk = Bulk(
            self.endpoints,
            self.checker,
            sealed,
            sent_before,
            timeout_s,
            progress,
            self.now_ms,
            ended,
            height,
            wait,
        )
        return await bulk.run()

    async def resolve(
        self,
        account: AccountId | str | Reference | WalletError,
        id: PaymentId | str | None = None,  # noqa: A002
        digest: TxDigest | bytes | None = None,
        *,
        transaction: Signed | Transaction | None = None,
        timeout_s: float | None = None,
    ) -> Outcome:
        """The outcome under (account, id): a verified final one, `Interim` or `Pending`. `NotFound` if no node knows the transaction,
        `Archived` if the nodes that answer have pruned its block.

        Instead of account and id you can pass the `transaction_ref` of an outcome or of `OutcomeUnknown`, or that error itself.
        `digest` asks for that transaction only; without it you get the one that took the id. With `transaction` (its signatures
        are not needed) the call asks again until there is the receipt, or the proof that it was never ordered and
        never can be (`Expired.absence`), which takes up to a window after the deadline; `OutcomeUnknown` after `timeout_s`.
        """
        self._check_open()
        payer, named, digest = names_from(account, id, digest)
        if transaction is None:
            found = await self.reader.resolve(payer, named, digest)
            ours = account.reference if isinstance(account, WalletError) else account
            if (
                isinstance(found, Pending)
                and found.state == "final"
                and isinstance(ours, Reference)
            ):
                found = await self.outcome_beside(ours)
            return before(found)
        with refusing():
            plain = decode(transaction.raw) if isinstance(transaction, Signed) else transaction
            ours = names_of(plain, self.digester)
            if (ours.account, ours.id) != (payer, named) or digest not in (None, ours.digest):
                raise Refused(RejectReason.BAD_FIELD, "the transaction is another one's")
        resolving = Resolving(self.endpoints, self.checker, plain, ours, timeout_s)
        return before(await self.first_outcome(plain, await resolving.run()))

    async def close(self) -> None:
        """Close the connections. Later calls raise `Closed`."""
        await self.endpoints.close()
        await self.books.close()

    def forget_connections(self) -> None:
        """Begin anew in a process that was forked: the connections are its parent's."""
        self.endpoints.forget_connections()
        self.books.forget_connections()

    async def __aenter__(self) -> Self:
        self.endpoints.closed = False
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()
