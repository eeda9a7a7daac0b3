"""HTTP queries to the books service. The first instance that responds is used.

For read-your-writes consistency, a request carries the highest block that the wallet has seen, and
the service responds once it has indexed that block.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, TypeVar
from urllib.parse import urlencode

import msgspec
from msgspec.structs import replace

from tallystick.network.proofs.statement_file import ProvenStatement
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.errors import (
    Archived,
    BadFile,
    Denied,
    NotAccepted,
    NotFound,
    Unreachable,
    Untrusted,
    WalletError,
)
from tallystick.wallet.history.business_closes import early_closes
from tallystick.wallet.history.cursors import numbered_cursor
from tallystick.wallet.history.entries import (
    OPEN,
    STATUSES,
    UNKNOWN,
    ChangeAnswer,
    ChangesAnswer,
    Entry,
    Filters,
    LineAnswer,
    PageAnswer,
    PaymentAnswer,
    ProofsAnswer,
    Statement,
    StatementAnswer,
    StatusAnswer,
    entry_of,
    entry_order,
    place_from,
    statement_of,
)
from tallystick.wallet.history.held_payments import CaseAnswer, CasesAnswer
from tallystick.wallet.history.line_decoder import decode_line
from tallystick.wallet.history.pending_instructions import PendingAnswer, PendingPageAnswer
from tallystick.wallet.history.receipt_checks import check_period, proven, warn_of_unknown
from tallystick.wallet.history.request_payments import RequestPayments, RequestPaymentsAnswer
from tallystick.wallet.history.returns import ReturnedAnswer
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.transport.endpoints import Endpoint, HttpAnswer, Silent
from tallystick.wallet.transport.responses import problem_of, read_json

if TYPE_CHECKING:
    from tallystick.network.wire.ids import AccountId, PaymentId
    from tallystick.wallet.core.outcomes import ReceiptOutcome
    from tallystick.wallet.core.tx_builder import Terms
    from tallystick.wallet.transport.endpoints import Endpoints
    from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")

PAGE_MAX = 200
"""Maximum history entries per response."""
REFERENCES_MAX = 1_000
"""Maximum references per request."""
CHANGES_MAX = 100
"""Maximum governance changes per response."""
ANSWER_S = 8.0
"""Request timeout in seconds. The service may wait up to 5 s to index a requested block."""

AT_ONCE = 16
"""Maximum number of receipts to fetch concurrently."""

PROVING_S = 60.0
"""Timeout in seconds for a proven statement, which can require thousands of receipts."""

NO_BOOKS = "network.json lists no books service"
NO_BOOKS_HINT = (
    "Ask the operator of `tallystick books run` to add its entry under `books`. `tallystick books "
    "init` prints the entry."
)

NO_RECEIPTS_HINT: Final = (
    "Do not pay again. This token cannot read receipts; ask your bank for the receipt."
)

TOOK_NO_ID: Final = frozenset({"UNKNOWN_ACCOUNT", "WRONG_KEYS", "ID_TAKEN"})
"""Rejection reasons that do not consume the transaction's id."""
UNKNOWN_ACCOUNT_CODES: Final = frozenset({"FOREIGN_ACCOUNT", "NOT_FOUND"})


class BooksQueries:
    """Sends one wallet's account queries to the books service."""

    def __init__(
        self,
        endpoints: "Endpoints",
        checker: "Checker",
        terms: "Terms",
        nodes: Reader | None = None,
    ) -> None:
        """Create a client for account queries to the books service.

        `nodes` is queried for the ledger's height, and for receipts that the books service
        withholds.
        """
        self._nodes = nodes
        self._terms = terms
        self._reader = Reader(endpoints, checker, terms)
        self._endpoints = endpoints
        self._checker = checker
        self.known_ms = 0
        """The timestamp of the latest indexed block, as of the last response."""

    async def history(
        self,
        account: "AccountId",
        limit: int,
        newest_first: bool,
        filters: Filters,
        receipts: bool = False,
    ) -> list[Entry]:
        """Return up to `limit` history entries, verified against their receipts if `receipts` is
        set.

        Raises:
            Untrusted: An entry is repeated, is out of order or does not match its receipt.
        """
        found: list[Entry] = []
        goes_on = "before" if newest_first else "after"
        asked = {**filters, "order": "newest" if newest_first else "oldest"}
        # Request whole positions, which is all that an earlier books service accepts.
        after, before = (numbered_cursor(filters.get(name)) for name in ("after", "before"))
        asked |= {"after": after.previous_place} if after else {}
        asked |= {"before": before.next_place} if before else {}
        while len(found) < limit:
            asked["limit"] = min(PAGE_MAX, limit - len(found))
            page = await self._get(f"/v1/accounts/{account.hex()}/history", asked, PageAnswer)
            lines = [decode_line(each) for each in page.lines]
            if receipts:
                lines = await self._with_receipts(lines)
            for line in lines:
                entry = proven(self._checker, account, line) if receipts else entry_of(line)
                order = entry_order(entry)
                if (after is None or order > after) and (before is None or order < before):
                    found.append(entry)
            self.known_ms = page.as_of.time_ms
            if page.next is None:
                break
            asked[goes_on] = page.next
        places = [place_from(each.place) for each in found]
        in_order = all(one >= two if newest_first else one <= two for one, two in pairwise(places))
        legs = {(place, each.leg) for place, each in zip(places, found, strict=True)}
        if not in_order or len(legs) < len(found):
            raise Untrusted("the books service returned duplicate or out-of-order payments")
        return found

    async def request_payments(
        self, account: "AccountId", commitment: bytes, receipts: bool, reached: int
    ) -> RequestPayments:
        """Return all payments that the account has received for one payment request.

        The result covers the ledger at least up to block `reached`.

        Raises:
            Untrusted: A payment is repeated, is out of order or belongs to another request.
        """
        path = f"/v1/accounts/{account.hex()}/requests/{commitment.hex()}"
        entries: list[Entry] = []
        last, after = (-1, -1, 0), None
        while True:
            page = await self._get(path, {"after": after}, RequestPaymentsAnswer, reached)
            lines = [decode_line(each) for each in page.lines]
            for line in await self._with_receipts(lines) if receipts else lines:
                entry = proven(self._checker, account, line) if receipts else entry_of(line)
                if (*place_from(entry.place), entry.leg) <= last:
                    raise Untrusted("the books service returned duplicate or out-of-order payments")
                last = (*place_from(entry.place), entry.leg)
                if entry.status not in STATUSES:
                    warn_of_unknown(entry)
                    continue
                if not entry.received or entry.request != commitment:
                    raise Untrusted(
                        "when asked for the payments of one payment request, the books "
                        "service listed a payment that belongs to another request"
                    )
                entries.append(entry)
            if page.next is None or not lines:
                return RequestPayments(tuple(entries), page.processing, page.as_of)
            after = page.next

    async def pending(
        self, account: "AccountId", request: bytes | None, reached: int
    ) -> tuple[list[PendingAnswer], int]:
        """Return the unverified list of pending instructions that involve an account, and the
        ledger time as of which it is complete.
        """
        asked = {"account": account.hex(), "request": None if request is None else request.hex()}
        page = await self._get("/v1/pending", asked, PendingPageAnswer, reached)
        found, last, time_ms = list(page.pending), (0, 0), page.as_of.time_ms
        while page.next is not None:
            if place_from(page.next) <= last:
                raise Untrusted("the books service returned a cursor that does not advance")
            last = place_from(page.next)
            page = await self._get("/v1/pending", asked | {"after": page.next}, PendingPageAnswer)
            found += page.pending
        return found, time_ms

    async def returned(self, account: "AccountId", place: str, reached: int) -> ReturnedAnswer:
        """Return how much of an incoming payment the payee's bank has sent back to the payer, or is
        about to send back.

        The result covers the ledger at least up to block `reached`.
        """
        path = f"/v1/accounts/{account.hex()}/returns/{place}"
        return await self._get(path, {}, ReturnedAnswer, reached)

    async def _with_receipts(self, lines: Sequence[LineAnswer]) -> list[LineAnswer]:
        """Fetch the receipt for each history line, and return the lines with their receipts
        attached.
        """
        found: list[LineAnswer] = []
        for some in range(0, len(lines), AT_ONCE):
            asked = (self._with_receipt(line) for line in lines[some : some + AT_ONCE])
            found += await asyncio.gather(*asked)
        return found

    async def _with_receipt(self, line: LineAnswer) -> LineAnswer:
        def read(_: Endpoint, answer: HttpAnswer) -> LineAnswer:
            return replace(line, receipt=read_json(answer, dict[str, Any]))

        try:
            return await self._reader.first(f"/v1/receipts/{line.place}", read)
        except (Denied, NotFound) as error:
            if line.status not in STATUSES:
                return line  # An entry from a newer release may have no receipt.
            if isinstance(error, NotFound):
                raise
            try:
                document = await self._receipt_from_nodes(line)
            except Archived:
                if line.status not in OPEN and not entry_of(line).received:
                    return replace(line, status=UNKNOWN)  # no server can prove it to this token
                document = None
            if document is None and line.status not in OPEN:
                raise
            return replace(line, receipt=document)

    async def _receipt_from_nodes(self, line: LineAnswer) -> dict[str, Any] | None:
        """Fetch a history line's receipt from the nodes. Return None if no node has one for that
        position. Raise `Archived` if they have pruned its block.
        """
        is_received = entry_of(line).received
        payer = line.other.account if is_received and line.other is not None else line.account

        def read(endpoint: Endpoint, answer: HttpAnswer) -> dict[str, Any]:
            document = read_json(answer, dict[str, Any])
            receipt = self._checker.receipt_of_place(endpoint.name, document).receipt
            if receipt is None or (receipt.outcome.height, receipt.outcome.index) != place_from(
                line.place
            ):
                raise NotFound(
                    f"{endpoint.name} returned the receipt of a different transaction with the "
                    "same id"
                )
            return document

        if self._nodes is None:
            return None
        try:
            return await self._nodes.first(f"/v1/receipts/{payer}/{line.id}", read)
        except Archived:
            raise
        except WalletError:
            return None

    async def changes(self, filters: Filters, limit: int) -> list[ChangeAnswer]:
        """Return up to `limit` governance changes, newest first."""
        found: list[ChangeAnswer] = []
        asked = dict(filters)
        while len(found) < limit:
            asked["limit"] = min(CHANGES_MAX, limit - len(found))
            page = await self._get("/v1/changes", asked, ChangesAnswer)
            found += page.changes
            if page.next is None:
                break
            asked["before"] = page.next
        return found

    async def statement(self, account: "AccountId", filters: Filters) -> Statement:
        """Return an account's totals and entries for a period."""
        path = f"/v1/accounts/{account.hex()}/statement"
        answer = await self._get(path, filters, StatementAnswer)
        self.known_ms = answer.as_of.time_ms
        return statement_of(answer, map(decode_line, answer.lines))

    async def proven(self, account: "AccountId", filters: Filters, reached: int) -> ProvenStatement:
        """Fetch an account statement with its proofs, and verify that it covers the requested
        period.

        `reached` is a height that the ledger had before this call, or 0 if unknown. Raises
        `NotFound` if the books service has no account proofs for the period.
        """
        zone = (await self._get("/v1/status", {}, StatusAnswer)).time_zone
        period = str(filters.get("period"))
        closes_ms = await early_closes(self._nodes, self._terms.exponents, period, zone)

        def read(endpoint: Endpoint, answer: HttpAnswer) -> ProvenStatement:
            if answer.status != 200:
                raise problem_of(answer)
            statement = self._checker.statement(endpoint.name, answer.body, account)
            if "period" in filters:
                check_period(statement, period, zone, reached, closes_ms)
            return statement

        query = urlencode({**filters, "min_height": reached} if reached else filters)
        path = f"/v1/accounts/{account.hex()}/statement/proven?{query}"
        return await self._reader.first(path, read, PROVING_S)

    async def note_references(self, named: Sequence[tuple["AccountId", "PaymentId", str]]) -> None:
        """Store a bank's own references for its payments in the books service."""
        for begin in range(0, len(named), REFERENCES_MAX):
            rows = [
                {"account": account.hex(), "id": id_.hex(), "reference": text}
                for account, id_, text in named[begin : begin + REFERENCES_MAX]
            ]
            body = msgspec.json.encode({"references": rows})
            for endpoint in self._endpoints.ordered():
                with suppress(Silent):
                    answer = await self._endpoints.call(
                        endpoint, "PUT", "/v1/references", body=body, timeout_s=ANSWER_S
                    )
                    if answer.status != 200:
                        raise problem_of(answer)
                    break
            else:
                raise Unreachable("the books service did not respond")

    async def keep_proofs(self, account: "AccountId", period: str | None = None) -> None:
        """Ask the books service to save proofs of an account's state from now on, for use in
        verifiable statements.

        If `period` is given, the service also generates the proofs for that past period. Raise
        `NotFound` if it cannot.
        """
        problem: WalletError = BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
        for endpoint in self._endpoints.ordered():
            path = f"/v1/accounts/{account.hex()}/proofs"
            if period is not None:
                path += f"?{urlencode({'period': period})}"
            try:
                answer = await self._endpoints.call(
                    endpoint, "PUT", path, body=b"", timeout_s=ANSWER_S
                )
            except Silent as silent:
                problem = Unreachable(str(silent))
                continue
            if answer.status != 200:
                raise problem_of(answer)
            made = read_json(answer, ProofsAnswer).made
            if made is not None and made.why:
                raise NotFound(made.why, hint="Contact the operator of the books service.")
            return
        raise problem

    async def outcome(
        self, account: "AccountId", id_: "PaymentId", min_height: int
    ) -> "ReceiptOutcome | None":
        """Return the verified outcome of the transaction that used a payment id, or None if the id
        is unused.

        The lookup covers the ledger at least up to block `min_height`.

        Raises:
            Archived: The id was used, but the token cannot read receipts.
            Denied: The token cannot look up payments either.
        """
        names = f"{account.hex()}/{id_.hex()}?min_height={min_height}"

        def receipt(endpoint: Endpoint, answer: HttpAnswer) -> "ReceiptOutcome | None":
            document = read_json(answer, dict[str, Any])
            return self._checker.taker_of_id(endpoint.name, document, account, id_)

        def word(endpoint: Endpoint, answer: HttpAnswer) -> PaymentAnswer:
            return read_json(answer, PaymentAnswer)

        try:
            return await self._reader.first(f"/v1/receipts/{names}", receipt, ANSWER_S)
        except NotFound:
            return None
        except Denied:  # The token is bound to specific accounts.
            try:
                said = await self._reader.first(f"/v1/payments/{names}", word, ANSWER_S)
            except NotFound:
                return None
        if said.reason in TOOK_NO_ID:
            return None
        why = f" ({said.reason})" if said.reason else ""
        sentence = (
            f"The books service reports that this id was used before: {said.status}{why} at "
            f"{said.place}."
        )
        raise Archived(sentence, hint=NO_RECEIPTS_HINT)

    async def cases(self, reached: int) -> tuple[CaseAnswer, ...]:
        """Return the books service's list of payments that are held for manual review, without
        verifying it.

        `reached` is the ledger's height, or 0 if unknown.
        """
        page = await self._cases({}, reached)
        found, last = list(page.cases), (0, 0)
        while page.next is not None:
            if not page.cases or place_from(page.next) <= last:
                raise Untrusted(
                    "the books service returned a pagination cursor that does not advance to the "
                    "next page"
                )
            last = place_from(page.next)
            page = await self._cases({"after": page.next}, reached)
            found += page.cases
        return tuple(found)

    async def case(self, digest: bytes, reached: int) -> CaseAnswer:
        """Return the unverified record of a payment that is or was held. Raise `NotFound` if there
        is none.
        """
        found = (await self._cases({"digest": digest.hex()}, reached)).cases
        if not found:
            raise NotFound("The books service has no held payment with this digest.")
        return found[0]

    async def _cases(self, filters: Filters, reached: int) -> CasesAnswer:
        """Fetch one page of the payments that are held for manual review.

        The service first waits until it has indexed block `reached`, so that the page includes
        recent payments by other clients. If it lags too far, return what it has.
        """
        if reached > self._checker.height:
            try:
                return await self._get("/v1/waiting", filters, CasesAnswer, reached)
            except NotAccepted as refusal:
                if refusal.reason is not RejectReason.NOT_READY:
                    raise
        return await self._get("/v1/waiting", filters, CasesAnswer)

    async def wait_for(self, account: "AccountId", height: int) -> None:
        """Wait until the books service has indexed a block. Raise `NotAccepted` (NOT_READY) if it
        lags.
        """
        await self._get(f"/v1/accounts/{account.hex()}/history", {"limit": 1}, PageAnswer, height)

    async def newest(self) -> str:
        """Return the latest indexed height, as a position from which to start a stream."""
        return str((await self._get("/v1/status", {}, StatusAnswer)).height)

    async def _get(self, path: str, filters: Filters, shape: type[T], reached: int = 0) -> T:
        if not self._endpoints.all:
            raise BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
        said = {name: value for name, value in filters.items() if value is not None}
        least = max(reached, self._checker.height)
        if least and path != "/v1/status":
            said["min_height"] = least
        try:
            return await self._reader.first(
                f"{path}?{urlencode(said)}", lambda _, answer: read_json(answer, shape), ANSWER_S
            )
        except (Denied, NotFound) as error:
            if reached or not path.startswith("/v1/accounts/"):
                raise
            height = await self.height_for_retry(error)
            if height <= least:
                raise
        return await self._get(path, filters, shape, height)

    async def height_for_retry(self, error: Denied | NotFound) -> int:
        """Return the block height that the books service should reach before a failed query is
        retried. Return 0 if indexing lag cannot explain the error.

        A books service that has not indexed the opening of an account reports it as foreign or
        unknown.
        """
        if self._nodes is None or error.code not in UNKNOWN_ACCOUNT_CODES:
            return 0
        return await self._nodes.height(self._endpoints.patience.answer_s)
