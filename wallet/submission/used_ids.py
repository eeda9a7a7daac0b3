"""Has this (account, id) ever had an outcome? Asked before anything is signed anew under an id that somebody chose.

The ledger keeps an id for about two days (`id_reserved_ms`) and then lets it be used again. Whoever repeats a payment later finds out here
what became of the first one: from the nodes, and from the books where the nodes have pruned their old blocks.
Decided here: whose word suffices for "never". Not here: what to do with the answer (`submission.idempotency`).

Sign on a "never" with a deadline that counts from *before* the question: then a process that slept in between signs what is too late to be
ordered, and the ledger itself refuses whatever was paid since the question.
"""

import asyncio
import math
import time
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final

import msgspec

from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.wallet.core.outcomes import ReceiptOutcome
from tallystick.wallet.errors import (
    Archived,
    Denied,
    NotFound,
    Unreachable,
    WalletError,
)
from tallystick.wallet.transport.endpoints import READ, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.quorum import Voices
from tallystick.wallet.verification.response_checks import Checker

if TYPE_CHECKING:
    from tallystick.wallet.history.client import BooksClient
    from tallystick.wallet.reads.node_reader import Reader

COMPANY_S: Final = 0.3
"""If a node has not answered by then, the next one is asked as well."""

CANNOT_TELL_S: Final = 60.0
"""For so long the nodes are not asked again after they had pruned too much to tell, or did not let this token ask."""

RECENT_S: Final = 600.0
"""How old the height may be that the books must have reached; a quarter of `max_validity_ms` where that is less."""

HEIGHT_WAIT_S: Final = 2.0
"""How long the nodes may take to name that height."""

UNKNOWN: Final = "Nothing was sent: nobody can say now whether this id was used before"
UNKNOWN_HINT: Final = "Try again under the same id once they answer."


class Word(StrEnum):
    """Whose word it is that an id has had no outcome."""

    MEMBERS = "members"
    """f+1 members that have every block say so: one of them is honest."""
    BOOKS = "books"
    """The nodes have pruned old blocks. The network's books have them all and know of none: the word of one server."""
    LEDGER = "ledger"
    """Nobody who remembers older blocks can be asked: they are pruned and `network.json` names no books, or this token may not ask. Only the
    ledger's own reservation protects, for about two days."""


@dataclass(frozen=True, slots=True)
class NoOutcome:
    """No outcome under the id is known."""

    word: Word

    @property
    def ever(self) -> bool:
        """Whether it counts for all time, and not only for as long as the ledger reserves ids."""
        return self.word is not Word.LEDGER

    def __bool__(self) -> bool:
        return False


class UsedIds:
    """Asks for one wallet whether ids were used."""

    def __init__(
        self, endpoints: Endpoints, reader: "Reader", checker: Checker, books: "BooksClient"
    ) -> None:
        self._endpoints = endpoints
        self._reader = reader
        self._checker = checker
        self._books = books
        self._pruned_until_s = self._denied_until_s = -math.inf
        self._height = 0
        self._height_s = -math.inf

    async def outcome_ever(
        self, account: AccountId, id_: PaymentId, timeout_s: float | None = None
    ) -> ReceiptOutcome | NoOutcome:
        """The outcome that a transaction under (account, id) has ever had, of whatever age; of several, the newest.

        - `Settled`, `Rejected`, `Expired` or `Interim`: proven, by a verified receipt.
        - `NoOutcome`: nobody's proof. Its `word` says whose word it is, and `ever` whether it covers more than the ledger's reservation.
          What still waits to be ordered has no outcome either; of two under one id the ledger takes one.

        Raises `Archived` if there was one whose receipt nobody shows: do not pay again. Raises `Unreachable` if those who would know do
        not answer, asked again and again for `timeout_s` (None: `Patience.unreachable_s`): nothing is known then, so sign nothing.
        """
        patience = self._endpoints.patience
        limit_s = patience.unreachable_s if timeout_s is None else timeout_s
        until_s, pause_s = time.monotonic() + limit_s, patience.pause_s
        while True:
            try:
                return await self._round(account, id_)
            except Unreachable as error:
                if self._endpoints.closed or time.monotonic() + pause_s >= until_s:
                    sentence = f"{UNKNOWN} ({error.message})"
                    raise Unreachable(sentence, hint=UNKNOWN_HINT) from None
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, patience.pause_s_max)

    async def _round(self, account: AccountId, id_: PaymentId) -> ReceiptOutcome | NoOutcome:
        """Ask everybody who may know, once. `Unreachable` if too few of them answer."""
        if time.monotonic() < self._denied_until_s:
            return NoOutcome(Word.LEDGER)
        if self._books.known and time.monotonic() < self._pruned_until_s:
            with suppress(Unreachable):
                return await self._ask_books(account, id_)
        members = _Members(self._endpoints, self._checker, account, id_)
        found = await members.ask()
        if found is not None:
            return found
        if members.agree:
            return NoOutcome(Word.MEMBERS)
        if members.pruned:
            return await self._after_pruning(members, account, id_)
        if not members.deny:
            raise Unreachable(members.silence or "too few members answer")
        if self._books.known:  # they answer tokens that are bound to single accounts
            with suppress(Unreachable):
                return await self._ask_books(account, id_)
        self._denied_until_s = time.monotonic() + CANNOT_TELL_S
        return NoOutcome(Word.LEDGER)

    async def _after_pruning(
        self, members: "_Members", account: AccountId, id_: PaymentId
    ) -> ReceiptOutcome | NoOutcome:
        """Return what the books know, where nodes have pruned. `Archived` if members remember that the id was used, and nobody shows for what."""
        if not self._books.known:
            if members.used:
                raise Archived(members.used)
            if not members.answered:  # the silent ones may have every block
                raise Unreachable(members.silence or "too few members answer")
            return NoOutcome(Word.LEDGER)
        if not members.used:
            self._pruned_until_s = time.monotonic() + CANNOT_TELL_S
        found = await self._ask_books(account, id_)
        if isinstance(found, NoOutcome) and members.remember:
            raise Archived(members.used)
        return found

    async def _ask_books(self, account: AccountId, id_: PaymentId) -> ReceiptOutcome | NoOutcome:
        try:
            found = await self._books.outcome(account, id_, await self._recent_height())
        except Archived:
            raise
        except Denied:
            return NoOutcome(Word.LEDGER)
        except WalletError as error:
            raise Unreachable(
                f"the nodes have pruned old blocks, and from the books: {error.message}"
            ) from None
        return NoOutcome(Word.BOOKS) if found is None else found

    async def _recent_height(self) -> int:
        """A height that the books must have reached. What they may still lack is so new that the ledger keeps its ids."""
        recent_s = min(RECENT_S, self._checker.genesis.parameters.max_validity_ms / 4_000)
        if time.monotonic() - self._height_s > recent_s:
            height = await self._reader.height(HEIGHT_WAIT_S)
            if not height:
                raise Unreachable("too few members say how far the ledger is")
            self._height, self._height_s = height, time.monotonic()
        return max(self._height, self._checker.height)


class _Members:
    """One round of questions to the nodes. f+1 are asked at once, and others in the place of those who cannot tell."""

    def __init__(
        self, endpoints: Endpoints, checker: Checker, account: AccountId, id_: PaymentId
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._account = account
        self._id = id_
        self._voices = Voices(checker, endpoints)
        self._never: set[bytes] = set()
        """Keys of those who have every block and know of no outcome."""
        self._denying: set[bytes] = set()
        self._remembering: set[bytes] = set()
        self._heard_from: set[bytes] = set()
        self.pruned = False
        self.used = self.silence = ""
        """Who says that the id was used, and shows no receipt; and why somebody gave no answer."""

    @property
    def agree(self) -> bool:
        """Whether f+1 members say that there never was an outcome."""
        return self._voices.suffice(self._never)

    @property
    def deny(self) -> bool:
        """Whether f+1 members say that this token may not ask."""
        return self._voices.suffice(self._denying)

    @property
    def remember(self) -> bool:
        """Whether f+1 members name a pruned block in which the id was used."""
        return self._voices.suffice(self._remembering)

    @property
    def answered(self) -> bool:
        """Whether f+1 members have answered at all."""
        return self._voices.suffice(self._heard_from)

    async def ask(self) -> ReceiptOutcome | None:
        """The first proven outcome; None once f+1 members know of none, or everybody was asked."""
        left, at_once = self._endpoints.ordered(), self._voices.needed
        under_way: set[asyncio.Task[ReceiptOutcome | None]] = set()
        try:
            while not self.agree and (under_way or left):
                while left and len(under_way) + self._voices.count(self._never) < at_once:
                    under_way.add(asyncio.create_task(self._one(left.pop(0))))
                done, under_way = await asyncio.wait(
                    under_way,
                    timeout=COMPANY_S if left else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                at_once += not done
                for found in [task.result() for task in done]:
                    if found is not None:
                        return found
            return None
        finally:
            for task in under_way:
                task.cancel()

    async def _one(self, endpoint: Endpoint) -> ReceiptOutcome | None:
        """One node's verified receipt; None if it has none, which is then noted."""
        began_s = self._endpoints.asked(endpoint, READ)
        try:
            if self._endpoints.balanced and endpoint.keys & self._heard_from:
                async with self._endpoints.anew(endpoint) as way:  # to another node, perhaps
                    answer = await self._call(way)
            else:
                answer = await self._call(endpoint)
            found = self._heard(answer)
        except Silent as silent:
            self._endpoints.silent(endpoint, silent)
            self.silence = str(silent)
            return None
        except WalletError as error:
            self._endpoints.failed(endpoint, error.message)
            self.silence = error.message
            return None
        self._heard_from.add(answer.key)
        self._endpoints.well(endpoint)
        self._endpoints.took(endpoint, READ, began_s)
        return found

    async def _call(self, endpoint: Endpoint) -> HttpAnswer:
        path = f"/v1/receipts/{self._account.hex()}/{self._id.hex()}"
        return await self._endpoints.call(endpoint, "GET", path)

    def _heard(self, answer: HttpAnswer) -> ReceiptOutcome | None:
        try:
            document = read_json(answer, dict[str, Any])
        except NotFound:
            self._never.add(answer.key)
            return None
        except Denied:
            self._denying.add(answer.key)
            return None
        except Archived as archived:
            self.pruned = True
            if _names_a_block(answer):
                self._remembering.add(answer.key)
                self.used = f"{answer.node} says that this id was used: {archived.message}"
            return None
        return self._checker.receipt_of_id(answer.node, document, self._account, self._id, None)


class _Pruned(msgspec.Struct, frozen=True):
    height: int | None = None
    """The block of the transaction, if the node still knows it."""


def _names_a_block(answer: HttpAnswer) -> bool:
    """Whether a node that has pruned the transaction still knows that there was one."""
    try:
        return msgspec.json.decode(answer.body, type=_Pruned).height is not None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return False
