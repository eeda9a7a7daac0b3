"""The books as a wallet uses them: one object for histories, statements and what comes in."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import replace
from datetime import date, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias

from tallystick.network.proofs.statement_file import ProvenStatement
from tallystick.wallet.errors import Denied, NotFound, Unreachable
from tallystick.wallet.history.books_http import Asking
from tallystick.wallet.history.entries import Entry, Filters, Statement, entry_of
from tallystick.wallet.history.event_stream import Listening
from tallystick.wallet.history.held_payments import CaseAnswer
from tallystick.wallet.history.incoming import Incoming, incoming, stream_path
from tallystick.wallet.history.order_references import Orders
from tallystick.wallet.history.payees import Payees
from tallystick.wallet.history.request_payments import RequestPayments
from tallystick.wallet.history.returns import ReturnedAnswer
from tallystick.wallet.history.statement_download import save
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.transport.network_file import EndpointEntry

if TYPE_CHECKING:
    from tallystick.network.wire.ids import AccountId, PaymentId
    from tallystick.wallet.core.outcomes import ReceiptOutcome
    from tallystick.wallet.core.tx_builder import Terms
    from tallystick.wallet.history.entries import ChangeAnswer
    from tallystick.wallet.verification.response_checks import Checker

HEIGHT_S: Final = 0.5
"""How long the nodes may take to say how high the ledger is."""

When: TypeAlias = str | date | datetime
"""A day or a moment. A `datetime` without a time zone is one of the network's."""


class BooksClient:
    """Makes connections when it is first asked."""

    def __init__(
        self, books: Sequence[EndpointEntry], nodes: Endpoints, checker: "Checker", terms: "Terms"
    ) -> None:
        self._books = tuple(books)
        self._endpoints = nodes.like(self._books)
        self._nodes = Reader(nodes, checker, terms)
        self._asking = Asking(self._endpoints, checker, terms, self._nodes)
        self.payees = Payees(self._endpoints)
        """The bank's own directory: which account a name, an IBAN or a number at a bank leads to."""
        self._checker = checker
        self.orders = Orders()
        """The requests whose payments are given with their orders' references."""

    @property
    def known_ms(self) -> int:
        """Time of the newest block that the books knew at their last answer; 0 before the first."""
        return self._asking.known_ms

    async def history(
        self,
        account: "AccountId",
        limit: int,
        newest_first: bool,
        filters: Filters,
        receipts: bool = False,
    ) -> list[Entry]:
        """See `Wallet.history`."""
        found = await self._asking.history(account, limit, newest_first, filters, receipts)
        return [self.orders.named(entry) for entry in found]

    async def statement(self, account: "AccountId", filters: Filters) -> Statement:
        """See `Wallet.statement`."""
        found = await self._asking.statement(account, filters)
        return replace(found, entries=tuple(map(self.orders.named, found.entries)))

    async def proven(self, account: "AccountId", filters: Filters) -> ProvenStatement:
        """See `Wallet.proven_statement`."""
        return await self._asking.proven(account, filters, int(await self._reached() or 0))

    @property
    def known(self) -> bool:
        """Whether the network file names any books."""
        return bool(self._books)

    async def outcome(
        self, account: "AccountId", id_: "PaymentId", min_height: int
    ) -> "ReceiptOutcome | None":
        """See `Asking.outcome`."""
        return await self._asking.outcome(account, id_, min_height)

    async def catch_up(self, account: "AccountId", height: int) -> None:
        """Wait until the books service has indexed block `height`, or all blocks if the ledger is shorter.

        Raises:
            NotTaken: With NOT_READY, if the books service is still behind after a few seconds.
        """
        reached = await self._nodes.height(self._endpoints.patience.answer_s)
        await self._asking.wait_for(account, min(height, reached or height))

    async def request_payments(
        self, account: "AccountId", commitment: bytes, receipts: bool
    ) -> RequestPayments:
        """Return the payments for a request, as of a block at least as new as the nodes' height."""
        reached = await self._nodes.height(self._endpoints.patience.answer_s)
        found = await self._asking.request_payments(account, commitment, receipts, reached)
        return replace(found, entries=tuple(map(self.orders.named, found.entries)))

    async def returned(self, account: "AccountId", place: str) -> ReturnedAnswer:
        """Return what the bank has returned of an incoming payment, as of the nodes' height."""
        reached = await self._nodes.height(self._endpoints.patience.answer_s)
        return await self._asking.returned(account, place, reached)

    async def cases(self) -> tuple[CaseAnswer, ...]:
        """See `Asking.cases`."""
        return await self._asking.cases(await self._nodes.height(self._endpoints.patience.answer_s))

    async def case(self, digest: bytes) -> CaseAnswer:
        """See `Asking.case`."""
        reached = await self._nodes.height(self._endpoints.patience.answer_s)
        return await self._asking.case(digest, reached)

    async def changes(self, filters: Filters, limit: int) -> "list[ChangeAnswer]":
        """Who changed which limit, tier, asset or role, the newest first, as the books say. The receipt of each proves it."""
        return await self._asking.changes(filters, limit)

    async def note_references(self, named: "Sequence[tuple[AccountId, PaymentId, str]]") -> None:
        """Have the books keep what your bank calls its payments (account, id, text): lists show it, and a search finds it. It is never on the ledger."""
        await self._asking.note_references(named)

    async def keep_proofs(self, account: "AccountId", period: str | None = None) -> None:
        """See `Wallet.keep_proofs`."""
        await self._asking.keep_proofs(account, period)

    async def save(self, account: "AccountId", filters: Filters, file: Path) -> int:
        """See `Wallet.save_statement`."""
        credentials, patience = self._endpoints.credentials, self._endpoints.patience
        path = f"/v1/accounts/{account.hex()}/statement"
        return await save(self._books, credentials, patience, path, filters, file)

    def incoming(
        self, account: "AccountId", after: str | None, asset: str | None, receipts: bool
    ) -> Incoming:
        """See `Wallet.incoming`."""

        async def begin(place: str | None) -> AsyncGenerator[Entry]:
            credentials, patience = self._endpoints.credentials, self._endpoints.patience
            listening = Listening(self._books, credentials, patience)
            min_height = 0
            while True:
                found = incoming(
                    listening, self._checker, account, place, asset, receipts, min_height
                )
                try:
                    async with aclosing(found) as payments:
                        async for payment in payments:
                            place = payment.place
                            yield self.orders.named(payment)
                except (Denied, NotFound) as error:
                    if min_height or not (min_height := await self._asking.height_for_retry(error)):
                        raise
                else:
                    return

        async def newest() -> str:
            try:
                return await self._reached() or await self._asking.newest()
            except Unreachable as error:
                raise Unreachable(f"The books do not answer: {error.message}") from None

        return Incoming(begin, newest, after)

    async def _reached(self) -> str | None:
        """The height that the nodes have come to, so that no books can tell an old payment as a new one. None if the nodes do not say."""
        height = await self._nodes.height(HEIGHT_S)
        return str(height) if height else None

    async def events(self, account: "AccountId", after: str | None) -> AsyncGenerator[Entry]:
        """Everything that happens to an account, in and out, settled or not, as the books say."""
        listening = Listening(self._books, self._endpoints.credentials, self._endpoints.patience)
        async with aclosing(listening.lines(stream_path(account), after)) as lines:
            async for line in lines:
                yield self.orders.named(entry_of(line))

    def forget_connections(self) -> None:
        """See `Wallet.forget_connections`."""
        self._endpoints.forget_connections()

    async def close(self) -> None:
        await self._endpoints.close()


def moment_text(when: When | None) -> str | None:
    """The moment as the books read it."""
    return when if when is None or isinstance(when, str) else when.isoformat()
