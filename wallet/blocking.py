"""`BlockingWallet`: the same calls for programs without an event loop, on any number of threads. Not for use inside a running loop."""

import asyncio
import weakref
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import ProvenStatement
from tallystick.network.wire.ids import AccountId, PaymentId, TxDigest
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet._api.governance import PlannedChange, Wish
from tallystick.wallet._api.payment_requests import Until
from tallystick.wallet.blocking_holds import BlockingDeciding
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.core.outcomes import FinalOutcome, Outcome, Reference
from tallystick.wallet.core.payee_credential import Badge
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.upgrade_readiness import Readiness, ReadyAnswer
from tallystick.wallet.errors import Closed, WalletError
from tallystick.wallet.event_loop_thread import LoopThread, told_to_caller
from tallystick.wallet.history.client import When
from tallystick.wallet.history.entries import Entry, Statement
from tallystick.wallet.history.incoming import Incoming
from tallystick.wallet.payment_requests.status import RequestStatus
from tallystick.wallet.reads.node_reader import Balance, NodeStatus
from tallystick.wallet.reads.protocol_level import NetworkLevel
from tallystick.wallet.submission.bulk import BulkWait
from tallystick.wallet.submission.retry import Wait
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.endpoints import PATIENCE, Patience
from tallystick.wallet.transport.network_file import NetworkFile

T = TypeVar("T")


class BlockingWallet(BlockingDeciding):
    """See `Wallet`: each method has the same arguments, results and errors.

    Threads may share one, and so may the processes that are forked from this one: each gets connections of its own. What a call is given
    to call back (`keep`, `progress`, `ended`, the signer) runs on the caller's thread.
    """

    def __init__(self, wallet: Wallet, runner: asyncio.Runner | None = None) -> None:
        """`runner`: whose event loop to use, from now on on a thread of its own; None: a new one."""
        self.wallet = wallet
        self._loop = LoopThread(wallet.forget_connections, runner)
        self._forsaken = weakref.finalize(self, _close, self._loop, wallet)

    @classmethod
    def connect(
        cls,
        network: NetworkFile | Path | str,
        signer: Signer | None = None,
        account: AccountId | str | None = None,
        token: str | AppToken | None = None,
        *,
        certificate: tuple[Path, Path] | None = None,
        patience: Patience = PATIENCE,
    ) -> Self:
        """As `Wallet.connect`; use it with `with`, or close it."""
        wallet = Wallet(network, signer, account, token, certificate=certificate, patience=patience)
        blocking = cls(wallet)
        try:
            blocking._run(wallet.reader.greet())
        except BaseException:
            blocking.close()
            raise
        return blocking

    @property
    def account(self) -> AccountId:
        return self.wallet.account

    def pay(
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
        return self._run(
            self.wallet.pay(
                creditor,
                amount,
                asset,
                id=id,
                valid_for_s=valid_for_s,
                settle_by_ms=settle_by_ms,
                payload_root=payload_root,
                wait=wait,
                timeout_s=timeout_s,
                keep=keep,
                may_wait=may_wait,
            )
        )

    def issue(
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
        return self._run(
            self.wallet.issue(
                creditor,
                amount,
                asset,
                id=id,
                valid_for_s=valid_for_s,
                wait=wait,
                timeout_s=timeout_s,
            )
        )

    def open_account(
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
        return self._run(
            self.wallet.open_account(
                keys,
                threshold,
                tier,
                id=id,
                valid_for_s=valid_for_s,
                wait=wait,
                timeout_s=timeout_s,
            )
        )

    def replace_keys(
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
        return self._run(
            self.wallet.replace_keys(
                keys,
                threshold,
                holder=holder,
                id=id,
                valid_for_s=valid_for_s,
                payload_root=payload_root,
                wait=wait,
                timeout_s=timeout_s,
            )
        )

    def plan_change(
        self,
        what: Wish,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
    ) -> PlannedChange:
        return self._run(self.wallet.plan_change(what, id=id, valid_for_s=valid_for_s))

    def change(
        self,
        what: Wish | PlannedChange,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
    ) -> Outcome:
        return self._run(
            self.wallet.change(what, id=id, valid_for_s=valid_for_s, wait=wait, timeout_s=timeout_s)
        )

    def sign(self, transaction: Transaction) -> Signed:
        return self.wallet.sign(transaction)

    def send(
        self, signed: Signed | Transaction, *, wait: Wait = "final", timeout_s: float | None = None
    ) -> Outcome:
        return self._run(self.wallet.send(signed, wait=wait, timeout_s=timeout_s))

    def submit_many(
        self,
        transactions: Sequence[Signed | Transaction],
        *,
        sent_before: frozenset[int] = frozenset(),
        timeout_s: float | None = None,
        progress: Callable[[int], None] | None = None,
        ended: Callable[[int, FinalOutcome | WalletError], None] | None = None,
        wait: BulkWait = "final",
    ) -> list[FinalOutcome | WalletError]:
        return self._run(
            self.wallet.submit_many(
                transactions,
                sent_before=sent_before,
                timeout_s=timeout_s,
                progress=told_to_caller(progress),
                ended=told_to_caller(ended),
                wait=wait,
            )
        )

    def resolve(
        self,
        account: AccountId | str | Reference | WalletError,
        id: PaymentId | str | None = None,  # noqa: A002
        digest: TxDigest | bytes | None = None,
        *,
        transaction: Signed | Transaction | None = None,
        timeout_s: float | None = None,
    ) -> Outcome:
        asked = self.wallet.resolve(
            account, id, digest, transaction=transaction, timeout_s=timeout_s
        )
        return self._run(asked)

    def balance(
        self, account: AccountId | str | None = None, *, confirmed: bool = False
    ) -> Balance:
        return self._run(self.wallet.balance(account, confirmed=confirmed))

    def record(self, name: str) -> ProvenRecord:
        return self._run(self.wallet.record(name))

    def history(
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
        return self._run(
            self.wallet.history(
                account,
                limit=limit,
                newest_first=newest_first,
                before=before,
                after=after,
                asset=asset,
                counterparty=counterparty,
                since=since,
                until=until,
                status=status,
                id=id,
                receipts=receipts,
            )
        )

    def statement(
        self, period: str, account: AccountId | str | None = None, *, asset: str | None = None
    ) -> Statement:
        return self._run(self.wallet.statement(period, account, asset=asset))

    def save_statement(
        self,
        file: Path | str,
        period: str,
        account: AccountId | str | None = None,
        *,
        asset: str | None = None,
    ) -> int:
        return self._run(self.wallet.save_statement(file, period, account, asset=asset))

    def proven_statement(
        self, period: str, account: AccountId | str | None = None
    ) -> ProvenStatement:
        return self._run(self.wallet.proven_statement(period, account))

    def keep_proofs(
        self, account: AccountId | str | None = None, period: str | None = None
    ) -> None:
        self._run(self.wallet.keep_proofs(account, period))

    def incoming(
        self,
        account: AccountId | str | None = None,
        *,
        after: str | None = None,
        asset: str | None = None,
        receipts: bool = True,
    ) -> Iterator[Entry]:
        """As `Wallet.incoming`, for a plain `for` loop, which waits for the next payment."""
        payments = self.wallet.incoming(account, after=after, asset=asset, receipts=receipts)
        try:
            while (payment := self._run(_next(payments), lasts=True)) is not None:
                yield payment
        finally:
            with suppress(Closed):
                self._run(payments.aclose())

    def status(self) -> list[NodeStatus]:
        return self._run(self.wallet.status())

    def level(self) -> NetworkLevel:
        return self._run(self.wallet.level())

    def ready(self, level: int, given: Sequence[ReadyAnswer] = ()) -> Readiness:
        return self._run(self.wallet.ready(level, given))

    def raise_level(
        self,
        ready: Readiness,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
        keep: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        return self._run(
            self.wallet.raise_level(
                ready, id=id, valid_for_s=valid_for_s, wait=wait, timeout_s=timeout_s, keep=keep
            )
        )

    def request(
        self,
        amount: str | Decimal | None,
        asset: str,
        reference: str,
        *,
        until: Until = None,
        several: bool = False,
        badge: Badge | str | None = None,
    ) -> PaymentRequest:
        if asset not in self.wallet.terms.exponents:
            self._run(self.wallet._know(asset))
        return self.wallet.request(
            amount, asset, reference, until=until, several=several, badge=badge
        )

    def expect(self, request: PaymentRequest | str) -> PaymentRequest:
        return self.wallet.expect(request)

    def read_request(self, request: PaymentRequest | str) -> PaymentRequest:
        return self.wallet.read_request(request)

    def confirm_request(
        self, request: PaymentRequest | str, *, timeout_s: float | None = None
    ) -> PaymentRequest:
        return self._run(self.wallet.confirm_request(request, timeout_s=timeout_s))

    def pay_request(
        self,
        request: PaymentRequest | str,
        amount: str | Decimal | None = None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
        may_wait: bool = False,
    ) -> Outcome:
        return self._run(
            self.wallet.pay_request(request, amount, id=id, timeout_s=timeout_s, may_wait=may_wait)
        )

    def refund(
        self,
        payment: Entry | str,
        amount: str | Decimal | None = None,
        *,
        name: str = "",
        request: PaymentRequest | str | None = None,
        timeout_s: float | None = None,
        may_wait: bool = False,
    ) -> Outcome:
        return self._run(
            self.wallet.refund(
                payment, amount, name=name, request=request, timeout_s=timeout_s, may_wait=may_wait
            )
        )

    def request_status(
        self,
        request: PaymentRequest | str,
        *,
        receipts: bool = True,
        timeout_s: float | None = None,
    ) -> RequestStatus:
        """Return the state of an order. See `Wallet.request_status`."""
        return self._run(
            self.wallet.request_status(request, receipts=receipts, timeout_s=timeout_s)
        )

    def sign_badge(
        self,
        account: AccountId | str,
        name: str,
        *,
        until: Until = None,
        add_to: Badge | str | None = None,
    ) -> Badge:
        return self.wallet.sign_badge(account, name, until=until, add_to=add_to)

    def close(self) -> None:
        """Close the connections. Calls of other threads end with what is known: `OutcomeUnknown` for a payment that was sent. May be called
        again."""
        self._check_thread()
        self._loop.close(self.wallet.close)
        self._forsaken.detach()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _run(self, call: Coroutine[Any, Any, T], *, lasts: bool = False) -> T:
        try:
            self._check_thread()
        except WalletError:
            call.close()
            raise
        return self._loop.run(call, lasts=lasts)

    @staticmethod
    def _check_thread() -> None:
        """`WalletError` on a thread whose event loop would stand still meanwhile."""
        with suppress(RuntimeError):
            asyncio.get_running_loop()
            raise WalletError(
                "a BlockingWallet cannot be used inside a running event loop",
                hint="Use `Wallet` there: it has the same calls, with `await`.",
            )


def _close(loop: LoopThread, wallet: Wallet) -> None:
    """For a wallet that nobody closed: its program ends, or has forgotten it."""
    with suppress(RuntimeError):  # an interpreter that ends starts no more threads
        loop.close(wallet.close)


async def _next(payments: Incoming) -> Entry | None:
    return await anext(payments, None)
