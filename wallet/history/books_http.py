"""Asks the books of a network: the first of them that answers suffices.

Decided here: which answer is new enough. Whoever has just paid names the block of his receipt, and the books answer once they know it.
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
from tallystick.wallet.history.entries import (
    OPEN,
    STATUSES,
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
    place_from,
    statement_of,
)
from tallystick.wallet.history.held_payments import CaseAnswer, CasesAnswer
from tallystick.wallet.history.line_decoder import decode_line
from tallystick.wallet.history.receipt_checks import check_period, proven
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
"""Lines in one answer."""
REFERENCES_MAX = 1_000
"""References in one request."""
CHANGES_MAX = 100
"""Changes in one answer."""
ANSWER_S = 8.0
"""What the books may take: up to 5 s to come to a block that they do not know yet."""

AT_ONCE = 16
"""Receipts that are asked for at the same time."""

PROVING_S = 60.0
"""What a statement with proofs may take: thousands of receipts are made for it."""

NO_BOOKS = "network.json names no books"
NO_BOOKS_HINT = "Whoever runs `tallystick books run` puts their entry there, under `books`: `tallystick books init` shows it."

NO_RECEIPTS_HINT: Final = (
    "Do not pay it again. Your bank can show the receipt: this token sees none."
)

TOOK_NO_ID: Final = frozenset({"UNKNOWN_ACCOUNT", "WRONG_KEYS", "ID_TAKEN"})
"""Reasons of transactions that left their id to another one."""
UNKNOWN_ACCOUNT_CODES: Final = frozenset({"FOREIGN_ACCOUNT", "NOT_FOUND"})


class Asking:
    """Questions about accounts, for one wallet."""

    def __init__(
        self,
        endpoints: "Endpoints",
        checker: "Checker",
        terms: "Terms",
        nodes: Reader | None = None,
    ) -> None:
        """`nodes`: queried for the ledger's height, and for receipts that the books service withholds."""
        self._nodes = nodes
        self._reader = Reader(endpoints, checker, terms)
        self._endpoints = endpoints
        self._checker = checker
        self.known_ms = 0
        """Time of the newest block that the books knew at their last answer."""

    async def history(
        self,
        account: "AccountId",
        limit: int,
        newest_first: bool,
        filters: Filters,
        receipts: bool = False,
    ) -> list[Entry]:
        """As many lines as there are, at most `limit`. `Untrusted` if the books tell one twice, or out of order. `receipts`: each with its
        receipt, and `Untrusted` if that proves another payment."""
        found: list[Entry] = []
        goes_on = "before" if newest_first else "after"
        asked = {**filters, "order": "newest" if newest_first else "oldest"}
        while len(found) < limit:
            asked["limit"] = min(PAGE_MAX, limit - len(found))
            page = await self._get(f"/v1/accounts/{account.hex()}/history", asked, PageAnswer)
            lines = [decode_line(each) for each in page.lines]
            if receipts:
                lines = await self._with_receipts(lines)
            found += [
                proven(self._checker, account, line) if receipts else entry_of(line)
                for line in lines
            ]
            self.known_ms = page.as_of.time_ms
            if page.next is None:
                break
            asked[goes_on] = page.next
        places = [place_from(each.place) for each in found]
        if any(not (one > two if newest_first else one < two) for one, two in pairwise(places)):
            raise Untrusted("the books told a payment twice, or out of order")
        return found

    async def request_payments(
        self, account: "AccountId", commitment: bytes, receipts: bool, reached: int
    ) -> RequestPayments:
        """Return all payments into the account that name a request, as of block `reached` or later.

        Raises:
            Untrusted: A payment is repeated, out of order, or does not name the request.
        """
        path = f"/v1/accounts/{account.hex()}/requests/{commitment.hex()}"
        entries: list[Entry] = []
        last, after = (-1, -1), None
        while True:
            page = await self._get(path, {"after": after}, RequestPaymentsAnswer, reached)
            lines = [decode_line(each) for each in page.lines]
            for line in await self._with_receipts(lines) if receipts else lines:
                entry = proven(self._checker, account, line) if receipts else entry_of(line)
                if place_from(entry.place) <= last:
                    raise Untrusted("the books service repeated a payment, or broke the order")
                last = place_from(entry.place)
                if entry.status not in STATUSES:
                    continue
                if not entry.received or entry.request != commitment:
                    raise Untrusted("the books service listed a payment of another request")
                entries.append(entry)
            if page.next is None or not lines:
                return RequestPayments(tuple(entries), page.processing, page.as_of)
            after = page.next

    async def returned(self, account: "AccountId", place: str, reached: int) -> ReturnedAnswer:
        """Return what the bank has returned of an incoming payment, as of block `reached` or later."""
        path = f"/v1/accounts/{account.hex()}/returns/{place}"
        return await self._get(path, {}, ReturnedAnswer, reached)

    async def _with_receipts(self, lines: Sequence[LineAnswer]) -> list[LineAnswer]:
        """The same lines, each with the receipt of its place."""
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
                return line  # an entry of a later release may have no receipt
            if isinstance(error, NotFound):
                raise
            document = await self._receipt_from_nodes(line)
            if document is None and line.status not in OPEN:
                raise
            return replace(line, receipt=document)

    async def _receipt_from_nodes(self, line: LineAnswer) -> dict[str, Any] | None:
        """Return a node's receipt for the line, or None if no node shows one of its position."""
        is_received = entry_of(line).received
        payer = line.other.account if is_received and line.other is not None else line.account

        def read(endpoint: Endpoint, answer: HttpAnswer) -> dict[str, Any]:
            document = read_json(answer, dict[str, Any])
            receipt = self._checker.receipt_of_place(endpoint.name, document).receipt
            if receipt is None or (receipt.outcome.height, receipt.outcome.index) != place_from(
                line.place
            ):
                raise NotFound(f"{endpoint.name} has another outcome under this id")
            return document

        if self._nodes is not None:
            with suppress(WalletError):
                return await self._nodes.first(f"/v1/receipts/{payer}/{line.id}", read)
        return None

    async def changes(self, filters: Filters, limit: int) -> list[ChangeAnswer]:
        """What people have changed, the newest first."""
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
        """A period's totals and lines."""
        path = f"/v1/accounts/{account.hex()}/statement"
        answer = await self._get(path, filters, StatementAnswer)
        self.known_ms = answer.as_of.time_ms
        return statement_of(answer, map(decode_line, answer.lines))

    async def proven(self, account: "AccountId", filters: Filters, reached: int) -> ProvenStatement:
        """A statement that proves itself, verified, and of at least the whole period that the filters name. `reached`: a height that the ledger had before this call, 0
        if nobody could tell. `NotFound` where the books have kept no proofs of that time."""
        zone = (await self._get("/v1/status", {}, StatusAnswer)).time_zone

        def read(endpoint: Endpoint, answer: HttpAnswer) -> ProvenStatement:
            if answer.status != 200:
                raise problem_of(answer)
            statement = self._checker.statement(endpoint.name, answer.body, account)
            if "period" in filters:
                check_period(statement, str(filters["period"]), zone, reached)
            return statement

        path = f"/v1/accounts/{account.hex()}/statement/proven?{urlencode(filters)}"
        return await self._reader.first(path, read, PROVING_S)

    async def note_references(self, named: Sequence[tuple["AccountId", "PaymentId", str]]) -> None:
        """Have the books keep what a bank calls its payments."""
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
                raise Unreachable("no books answer")

    async def keep_proofs(self, account: "AccountId", period: str | None = None) -> None:
        """Have proofs of an account kept from now on, and made for a period. `NotFound` if there can be none of it."""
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
                raise NotFound(made.why, hint="Tell whoever runs the books.")
            return
        raise problem

    async def outcome(
        self, account: "AccountId", id_: "PaymentId", min_height: int
    ) -> "ReceiptOutcome | None":
        """The proven outcome that ever took an id, of whatever age; None if the books know of none up to `min_height`.

        `Archived`: there was one, and they show this token no receipts. `Denied`: not even that may be asked."""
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
        except Denied:  # a token that is bound to single accounts
            try:
                said = await self._reader.first(f"/v1/payments/{names}", word, ANSWER_S)
            except NotFound:
                return None
        if said.reason in TOOK_NO_ID:
            return None
        why = f" ({said.reason})" if said.reason else ""
        sentence = f"This id was used before: {said.status}{why} at {said.place}, as the books say."
        raise Archived(sentence, hint=NO_RECEIPTS_HINT)

    async def cases(self, reached: int) -> tuple[CaseAnswer, ...]:
        """What waits for a person, as the books list it: nothing of it is proven. `reached`: the ledger's height, 0 if nobody could tell."""
        page = await self._cases({}, reached)
        found, last = list(page.cases), (0, 0)
        while page.next is not None:
            if not page.cases or place_from(page.next) <= last:
                raise Untrusted("the books service returned a cursor that does not advance")
            last = place_from(page.next)
            page = await self._cases({"after": page.next}, reached)
            found += page.cases
        return tuple(found)

    async def case(self, digest: bytes, reached: int) -> CaseAnswer:
        """One payment that waits or did, as the books say. `NotFound` if they know of none."""
        found = (await self._cases({"digest": digest.hex()}, reached)).cases
        if not found:
            raise NotFound("The books know of no such payment that waits.")
        return found[0]

    async def _cases(self, filters: Filters, reached: int) -> CasesAnswer:
        """Return the cases as of block `reached`, since somebody else may have paid just now. Books that are far behind tell what they have."""
        if reached > self._checker.height:
            try:
                return await self._get("/v1/waiting", filters, CasesAnswer, reached)
            except NotAccepted as refusal:
                if refusal.reason is not RejectReason.NOT_READY:
                    raise
        return await self._get("/v1/waiting", filters, CasesAnswer)

    async def wait_for(self, account: "AccountId", height: int) -> None:
        """Wait until the books service has indexed a block. Raises `NotTaken` (NOT_READY) if it lags."""
        await self._get(f"/v1/accounts/{account.hex()}/history", {"limit": 1}, PageAnswer, height)

    async def newest(self) -> str:
        """The height that the books have come to: a stream goes on behind it."""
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
        """Return the ledger's height if indexing lag could explain the error, else 0.

        A books service that has not indexed the opening of an account reports it as foreign or unknown.
        """
        if self._nodes is None or error.code not in UNKNOWN_ACCOUNT_CODES:
            return 0
        return await self._nodes.height(self._endpoints.patience.answer_s)
