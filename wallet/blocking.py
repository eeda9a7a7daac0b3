"""`BlockingWallet`, the synchronous client for programs without an event loop.

Its methods are derived from those of `Wallet`, so the two cannot drift apart.
"""

import asyncio
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from functools import wraps
from pathlib import Path
from types import TracebackType
from typing import Any, Concatenate, Literal, ParamSpec, Self, TypeVar

from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet._api.authorizations import AUTHORIZATION_LIFETIME
from tallystick.wallet._api.payment_requests import Until
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.core.instruction_builder import Split
from tallystick.wallet.core.outcomes import FinalOutcome
from tallystick.wallet.core.payee_credential import Badge
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Closed, WalletError
from tallystick.wallet.event_loop_thread import LoopThread, queued_on_caller
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.history.incoming import Incoming
from tallystick.wallet.history.pending_events import PendingEvent
from tallystick.wallet.submission.bulk import BulkWait
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.endpoints import PATIENCE, Timeouts
from tallystick.wallet.transport.network_file import NetworkFile

P = ParamSpec("P")
T = TypeVar("T")


def _blocking(
    method: Callable[Concatenate[Wallet, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["BlockingWallet", P], T]:
    """Wrap an async `Wallet` method as a blocking one with the same signature and docstring."""

    @wraps(method)
    def call(self: "BlockingWallet", /, *args: P.args, **kwargs: P.kwargs) -> T:
        # Look the method up by name, so that a subclass of `Wallet` can override it.
        result: T = self._run(getattr(self.wallet, method.__name__)(*args, **kwargs))
        return result

    call.__qualname__ = f"BlockingWallet.{method.__name__}"
    return call


def _delegated(
    method: Callable[Concatenate[Wallet, P], T],
) -> Callable[Concatenate["BlockingWallet", P], T]:
    """Expose a synchronous `Wallet` method, which needs no event loop, on `BlockingWallet`."""

    @wraps(method)
    def call(self: "BlockingWallet", /, *args: P.args, **kwargs: P.kwargs) -> T:
        result: T = getattr(self.wallet, method.__name__)(*args, **kwargs)
        return result

    call.__qualname__ = f"BlockingWallet.{method.__name__}"
    return call


def _documented_as(method: object) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Return a decorator that copies the docstring of a `Wallet` method."""

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        function.__doc__ = method.__doc__
        return function

    return decorate


class BlockingWallet:
    """Synchronous client with the same methods, arguments, results and errors as `Wallet`.

    It is thread-safe and survives a fork: each child process opens its own connections. The signer
    and the callbacks (`keep`, `progress`, `ended`) run on the calling thread. Inside a running
    event loop, use `Wallet` instead.
    """

    def __init__(self, wallet: Wallet, runner: asyncio.Runner | None = None) -> None:
        """Wrap an existing `Wallet`. Most applications use `connect` instead.

        Args:
            wallet: The asynchronous wallet to wrap.
            runner: The runner whose event loop to use; the loop moves to a background thread. By
                default a new loop is created.
        """
        self.wallet = wallet
        self._loop = LoopThread(wallet.forget_connections, runner)
        self._finalizer = weakref.finalize(self, _close, self._loop, wallet)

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
    ) -> Self:
        """Create a wallet and check that a node responds and belongs to the expected network.

        Args:
            network: The path of `network.json` or of its directory, or a loaded `NetworkFile`.
            signer: The key that signs transactions. Without a signer the wallet is read-only.
            account: The paying account, as 20 bytes or 40 hex digits. Defaults to the root account
                (the bank's own main account) of the bank that owns the signer's key.
            token: A bearer token, or an `AppToken` that fetches and renews tokens.
            certificate: The paths of a TLS client certificate and its private key.
            patience: The `Timeouts` for requests and retries.

        Returns:
            The connected wallet. Use it in a `with` block, or call `close`.

        Raises:
            BadFile: The network file, genesis file, token or certificate is invalid.
            Denied: The nodes rejected the credentials.
            WrongNetwork: The nodes belong to a network with a different genesis document.
            Unreachable: No node responded.
        """
        wallet = Wallet(network, signer, account, token, certificate=certificate, patience=patience)
        blocking = cls(wallet)
        try:
            blocking._run(wallet.reader.greet())
        except BaseException:
            blocking.close()
            raise
        return blocking

    @property
    @_documented_as(Wallet.account)
    def account(self) -> AccountId:
        return self.wallet.account

    # Transactions
    pay = _blocking(Wallet.pay)
    issue = _blocking(Wallet.issue)
    redeem = _blocking(Wallet.redeem)
    open_account = _blocking(Wallet.open_account)
    replace_keys = _blocking(Wallet.replace_keys)
    sign = _delegated(Wallet.sign)
    send = _blocking(Wallet.send)
    resolve = _blocking(Wallet.resolve)

    # Queries
    balance = _blocking(Wallet.balance)
    record = _blocking(Wallet.record)
    history = _blocking(Wallet.history)
    statement = _blocking(Wallet.statement)
    save_statement = _blocking(Wallet.save_statement)
    proven_statement = _blocking(Wallet.proven_statement)
    keep_proofs = _blocking(Wallet.keep_proofs)
    status = _blocking(Wallet.status)

    # Payment requests
    expect = _delegated(Wallet.expect)
    read_request = _delegated(Wallet.read_request)
    verify_request = _blocking(Wallet.verify_request)
    pay_request = _blocking(Wallet.pay_request)
    refund = _blocking(Wallet.refund)
    request_status = _blocking(Wallet.request_status)
    cancel_request = _blocking(Wallet.cancel_request)
    sign_badge = _delegated(Wallet.sign_badge)

    # Splits, authorizations and deals
    pay_split = _blocking(Wallet.pay_split)
    authorize = _blocking(Wallet.authorize)
    capture = _blocking(Wallet.capture)
    void = _blocking(Wallet.void)
    authorizations = _blocking(Wallet.authorizations)
    commit = _blocking(Wallet.commit)
    cancel_deal = _blocking(Wallet.cancel_deal)
    deal_status = _blocking(Wallet.deal_status)
    pending_deals = _blocking(Wallet.pending_deals)

    # Queues and the business day
    queue_payment = _blocking(Wallet.queue_payment)
    queue = _blocking(Wallet.queue)
    cancel_queued = _blocking(Wallet.cancel_queued)
    set_priority = _blocking(Wallet.set_priority)
    move_to_front = _blocking(Wallet.move_to_front)
    move_to_end = _blocking(Wallet.move_to_end)
    calendar = _blocking(Wallet.calendar)
    plan_calendar = _blocking(Wallet.plan_calendar)
    set_calendar = _blocking(Wallet.set_calendar)
    plan_extension = _blocking(Wallet.plan_extension)
    extend_day = _blocking(Wallet.extend_day)

    # Held payments
    wait_for_outcome = _blocking(Wallet.wait_for_outcome)
    waiting = _blocking(Wallet.waiting)
    release = _blocking(Wallet.release)
    deny = _blocking(Wallet.deny)
    cancel = _blocking(Wallet.cancel)
    appoint = _blocking(Wallet.appoint)
    attest = _blocking(Wallet.attest)
    limits = _blocking(Wallet.limits)

    # Restrictions and customers
    controls = _blocking(Wallet.controls)
    review_change = _blocking(Wallet.review_change)
    replay_change = _blocking(Wallet.replay_change)
    check_endorsement = _blocking(Wallet.check_endorsement)
    restrict = _blocking(Wallet.restrict)
    lift = _blocking(Wallet.lift)
    link_customer = _blocking(Wallet.link_customer)
    replace_seed = _blocking(Wallet.replace_seed)
    has_public_seed = _blocking(Wallet.has_public_seed)
    plan_seizure = _blocking(Wallet.plan_seizure)
    seize = _blocking(Wallet.seize)
    needs_cosigner = _blocking(Wallet.needs_cosigner)
    reserved_payments = _blocking(Wallet.reserved_payments)
    recall = _blocking(Wallet.recall)
    endorse = _blocking(Wallet.endorse)
    assign_bank_role = _blocking(Wallet.assign_bank_role)

    # Governance
    plan_change = _blocking(Wallet.plan_change)
    change = _blocking(Wallet.change)
    level = _blocking(Wallet.level)
    list_outdated_clients = _blocking(Wallet.list_outdated_clients)
    ready = _blocking(Wallet.ready)
    raise_level = _blocking(Wallet.raise_level)

    # Earlier names, kept for compatibility
    confirm_request = verify_request
    end_of = wait_for_outcome
    let_go = release

    @_documented_as(Wallet.submit_many)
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
                progress=queued_on_caller(progress),
                ended=queued_on_caller(ended),
                wait=wait,
            )
        )

    def incoming(
        self,
        account: AccountId | str | None = None,
        *,
        after: str | None = None,
        asset: str | None = None,
        receipts: bool = True,
        include_unknown: bool = False,
    ) -> Iterator[Entry]:
        """Yield each payment into an account as soon as it is final, blocking until the next one
        arrives.

        To process each payment exactly once, save its ledger position (`place`) in the same
        database transaction that processes the payment, and pass it as `after` on restart. When a
        hold on one of the account's own payments ends and the reserved funds return, the stream
        does not report those funds as an incoming payment. The stream logs a warning for each entry
        that this SDK release cannot verify, and continues.

        Args:
            account: The account to query. Defaults to the wallet's account.
            after: The `place` of the last payment that you processed, "0" for all payments, or None
                to start when iteration begins.
            asset: Yield only payments in this asset.
            receipts: Whether to verify each payment against its receipt. Pass False if the network
                is at protocol level 1 and your token is restricted to specific accounts, because
                such a token cannot read receipts.
            include_unknown: Whether to also yield entries that this SDK release cannot verify, such
                as a later kind of payment. They have the status "unknown", an amount of 0 and no
                receipt, and `received` is False. Do not resume from their `place`.

        Returns:
            An endless iterator over the payments, in ledger order.

        Raises:
            Untrusted: A payment does not match its receipt.
            BadFile: `network.json` lists no books service.
            Denied: The token is invalid or may not read this account.
            Unreachable: The books service did not respond.
        """
        payments = self.wallet.incoming(
            account, after=after, asset=asset, receipts=receipts, include_unknown=include_unknown
        )
        yield from self._iterate(payments)

    @_documented_as(Wallet.pending_events)
    def pending_events(
        self, account: AccountId | str | None = None, *, after: str | None = None
    ) -> Iterator[PendingEvent]:
        yield from self._iterate(self.wallet.pending_events(account, after=after))

    def _iterate(self, stream: "Incoming | AsyncGenerator[Any]") -> Iterator[Any]:
        """Yield the items of an asynchronous stream, and close it afterwards."""
        try:
            while (item := self._run(_next(stream), lasts=True)) is not None:
                yield item
        finally:
            with suppress(Closed):
                self._run(_close_stream(stream))

    @_documented_as(Wallet.request)
    def request(
        self,
        amount: str | Decimal | None,
        asset: str,
        reference: str,
        *,
        until: Until = None,
        several: bool = False,
        badge: Badge | str | None = None,
        capture: Literal["automatic", "manual"] = "automatic",
        capture_within: timedelta = AUTHORIZATION_LIFETIME,
        split: Split | None = None,
    ) -> PaymentRequest:
        if asset not in self.wallet.terms.exponents:
            self._run(self.wallet._know(asset))
        if capture == "manual" or split is not None:
            self._run(self.wallet._check_payable(capture, split))
        return self.wallet.request(
            amount,
            asset,
            reference,
            until=until,
            several=several,
            badge=badge,
            capture=capture,
            capture_within=capture_within,
            split=split,
        )

    def close(self) -> None:
        """Close all connections. This method is idempotent.

        Calls that are in progress on other threads stop waiting and report what they know so far. A
        call that has already sent a payment raises `OutcomeUnknown`.

        Raises:
            WalletError: The method was called inside a running event loop.
        """
        self._check_thread()
        self._loop.close(self.wallet.close)
        self._finalizer.detach()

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
        """Raise `WalletError` if this thread runs an event loop, which the call would block."""
        with suppress(RuntimeError):
            asyncio.get_running_loop()
            raise WalletError(
                "a BlockingWallet cannot be used inside a running event loop",
                hint="In async code, use `Wallet` instead: it has the same calls, with `await`.",
            )


def _close(loop: LoopThread, wallet: Wallet) -> None:
    """Close a wallet that is still open when it is garbage collected or the program exits."""
    with suppress(RuntimeError):  # Threads cannot be started during interpreter shutdown.
        loop.close(wallet.close)


async def _next(stream: AsyncIterator[T]) -> T | None:
    return await anext(stream, None)


async def _close_stream(stream: "Incoming | AsyncGenerator[Any]") -> None:
    await stream.aclose()
