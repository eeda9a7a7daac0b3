"""Looks up whether an (account, id) pair has ever had an outcome. The wallet checks this before it
signs with an id that the caller chose.

The ledger reserves an id for about two days (`id_reserved_ms`) and then allows it to be reused. For
a later retry, this module finds the original outcome on the nodes, or in the books service if the
nodes have pruned old blocks. It decides which sources suffice to conclude that an id is unused;
`IdempotencyCheck` acts on the result.

After an "unused" result, sign with a deadline that starts before the lookup. If the process is
suspended in between, its transaction is then too late to be ordered, and the ledger itself rejects
a duplicate of any payment made since the lookup.
"""

import asyncio
import math
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final

import msgspec

from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.outcomes import ReceiptOutcome
from tallystick.wallet.errors import (
    Archived,
    Denied,
    NotFound,
    Unreachable,
    WalletError,
)
from tallystick.wallet.submission.batching import UNMERGED_CALLS_MAX, Batch, Batcher, QueueTimeout
from tallystick.wallet.submission.used_ids_bulk import IDS_MAX, UsedIdsAnswer
from tallystick.wallet.transport import request_ids
from tallystick.wallet.transport.endpoints import READ, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

if TYPE_CHECKING:
    from tallystick.wallet.history.client import BooksClient
    from tallystick.wallet.reads.node_reader import Reader

HEDGE_AFTER_S: Final = 0.3
"""Seconds to wait for a node before also querying the next one."""

SKIP_NODES_S: Final = 60.0
"""Seconds to skip the nodes after they reported pruned blocks or denied the token."""

SKIP_MERGING_S: Final = 5.0
"""Seconds to look up ids individually after too few validators could answer a merged lookup."""

RECENT_S: Final = 600.0
"""Maximum age in seconds of the height that the books service must have reached. Capped at a
quarter of `max_validity_ms`.
"""

HEIGHT_WAIT_S: Final = 2.0
"""Timeout in seconds for fetching that height from the nodes."""

UNKNOWN: Final = "Nothing was sent: could not check whether this id was used before"
UNKNOWN_HINT: Final = "Retry with the same id when the servers are reachable."


class Word(StrEnum):
    """The source that the wallet relied on to conclude that a payment id is unused: the validators,
    the books service, or only the ledger's own duplicate check.
    """

    MEMBERS = "members"
    """f+1 validators with the full block history report none, and at least one of them is
    honest.
    """
    BOOKS = "books"
    """The nodes have pruned old blocks, and the books service, which has them all, reports none.
    This trusts a single server.
    """
    LEDGER = "ledger"
    """The full history is unavailable: the nodes have pruned it and `network.json` lists no books
    service, or the token may not read it. Only the ledger's reservation, about two days, prevents
    duplicates.
    """


@dataclass(frozen=True, slots=True)
class NoOutcome:
    """The result of a lookup that found no outcome for an id."""

    word: Word

    @property
    def ever(self) -> bool:
        """Whether the id is known to be unused in the ledger's entire history. If False, duplicates
        are prevented only for the roughly two days during which the ledger remembers used ids.
        """
        return self.word is not Word.LEDGER

    def __bool__(self) -> bool:
        return False


class _OtherShard(Unreachable):
    """Raised when the network file lists no books instance that has the account. Unlike an outage,
    this lasts, so the wallet must not fall back on the ledger's two days.
    """


class UsedIds:
    """Looks up whether idempotency keys were used before, for one wallet."""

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
        self._batcher = Batcher(self._ask_merged)
        self._unmerged_until_s = -math.inf
        self._lookups = 0
        """The number of lookups in progress."""

    def forget(self) -> None:
        """Drop the parent process's unsent lookups after a fork."""
        self._batcher.forget()
        self._lookups = 0

    def expire_cached_height(self) -> None:
        """Make the next lookup in the books service cover the nodes' latest block.

        Call this if "unused" will be reported to the caller. Otherwise a lookup may miss the latest
        blocks, because the ledger rejects a duplicate that is sent.
        """
        self._height_s = -math.inf

    async def outcome_ever(
        self, account: AccountId, id_: PaymentId, timeout_s: float | None = None
    ) -> ReceiptOutcome | NoOutcome:
        """Return the latest outcome for (account, id), however old.

        Returns:
            `Settled`, `Rejected`, `Expired` or `Interim` with a verified receipt, or else
            `NoOutcome`. That is not a proof: its `word` gives the source, and `ever` tells whether
            it covers the full history. A transaction that is not ordered yet also has no outcome;
            of two with the same id, the ledger accepts one.

        Raises:
            Archived: The id was used, but its receipt is unavailable. Do not pay again.
            Unreachable: Too few servers responded within `timeout_s` (by default
                `Timeouts.unreachable_s`). Do not sign.
        """
        patience = self._endpoints.patience
        limit_s = patience.unreachable_s if timeout_s is None else timeout_s
        until_s, pause_s = time.monotonic() + limit_s, patience.pause_s
        while True:
            self._lookups += 1
            try:
                return await self._round(account, id_)
            except Unreachable as error:
                if self._endpoints.closed or time.monotonic() + pause_s >= until_s:
                    sentence = f"{UNKNOWN} ({error.message})"
                    raise Unreachable(sentence, hint=UNKNOWN_HINT) from None
            finally:
                self._lookups -= 1
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, patience.pause_s_max)

    async def _round(self, account: AccountId, id_: PaymentId) -> ReceiptOutcome | NoOutcome:
        """Make one attempt to find out whether a payment id was used, asking the validators and, if
        necessary, the books service. Raise `Unreachable` if too few respond.
        """
        if time.monotonic() < self._denied_until_s:
            return NoOutcome(Word.LEDGER)
        if self._books.known and time.monotonic() < self._pruned_until_s:
            with suppress(Unreachable):
                return await self._ask_books(account, id_)
        if await self._unused_in_merged_lookup(account, id_):
            return NoOutcome(Word.MEMBERS)
        members = _ValidatorLookup(self._endpoints, self._checker, account, id_)
        found = await members.ask()
        if found is not None:
            return found
        if members.agree:
            return NoOutcome(Word.MEMBERS)
        if members.pruned:
            return await self._after_pruning(members, account, id_)
        if not members.deny:
            raise Unreachable(members.silence or "too few validators responded")
        if self._books.known:  # The books service accepts tokens that are bound to accounts.
            try:
                return await self._ask_books(account, id_)
            except _OtherShard:
                raise
            except Unreachable:
                pass
        self._denied_until_s = time.monotonic() + SKIP_NODES_S
        return NoOutcome(Word.LEDGER)

    async def _unused_in_merged_lookup(self, account: AccountId, id_: PaymentId) -> bool:
        """Return True if a lookup shared with concurrent calls shows that the id is unused, and
        False if the id must be looked up individually.
        """
        if self._lookups <= UNMERGED_CALLS_MAX or time.monotonic() < self._unmerged_until_s:
            return False
        key, queue_s = (account, request_ids.current()), self._endpoints.patience.answer_s
        try:
            return await self._batcher.submit(key, (account, id_), IDS_MAX, queue_s)
        except QueueTimeout:
            return False

    async def _ask_merged(self, batch: Batch[tuple[AccountId, PaymentId], bool]) -> list[bool]:
        """Return for each id of a batch whether f+1 validators report it as unused. Raise
        `Unreachable` if too few respond.
        """
        items = batch.seal()
        if len(items) < 2:
            return [False] * len(items)
        ids = [id_ for _, id_ in items]
        members = _MergedLookup(self._endpoints, self._checker, items[0][0], ids)
        await members.ask()
        if members.agree:
            return [each.hex() not in members.used_ids for each in ids]
        self._unmerged_until_s = time.monotonic() + SKIP_MERGING_S
        if members.responded:
            return [False] * len(ids)
        raise Unreachable(members.silence or "too few validators responded")

    async def _after_pruning(
        self, members: "_ValidatorLookup", account: AccountId, id_: PaymentId
    ) -> ReceiptOutcome | NoOutcome:
        """Look up a payment id in the books service, because the nodes have pruned old blocks.
        Raise `Archived` if validators report that the id was used but no receipt is available.
        """
        if not self._books.known:
            if members.used:
                raise Archived(members.used)
            if not members.answered:  # The unresponsive nodes may have the full history.
                raise Unreachable(members.silence or "too few validators responded")
            return NoOutcome(Word.LEDGER)
        if not members.used:
            self._pruned_until_s = time.monotonic() + SKIP_NODES_S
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
            if error.code == RejectReason.WRONG_SHARD.code:
                raise _OtherShard(error.message) from None
            raise Unreachable(
                "the nodes have pruned old blocks, and the books service lookup failed: "
                f"{error.message}"
            ) from None
        return NoOutcome(Word.BOOKS) if found is None else found

    async def _recent_height(self) -> int:
        """Return a recent block height that the books service must have indexed before its report
        that an id is unused can be trusted.

        Later blocks need no lookup, because the ledger itself still rejects duplicates of their
        ids.
        """
        recent_s = min(RECENT_S, self._checker.genesis.parameters.max_validity_ms / 4_000)
        if time.monotonic() - self._height_s > recent_s:
            height = await self._reader.height(HEIGHT_WAIT_S)
            if not height:
                raise Unreachable("too few validators reported the ledger's height")
            self._height, self._height_s = height, time.monotonic()
        return max(self._height, self._checker.height)


class _ValidatorLookup:
    """One round of asking the validators whether a payment id was used. It queries f+1 nodes
    concurrently, and tries another node for each one that cannot answer.
    """

    def __init__(
        self, endpoints: Endpoints, checker: Checker, account: AccountId, id_: PaymentId
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._account = account
        self._id = id_
        self._voices = ResponseQuorum(checker, endpoints)
        self._never: set[bytes] = set()
        """TLS keys of the nodes that have the full history and report no outcome."""
        self._denying: set[bytes] = set()
        self._remembering: set[bytes] = set()
        self._heard_from: set[bytes] = set()
        self.pruned = self.responded = False
        self.used = self.silence = ""
        """`used` describes a node's report that the id was used in a pruned block; `silence`
        describes the last failed request.
        """

    @property
    def agree(self) -> bool:
        """Whether f+1 validators report that the id never had an outcome."""
        return self._voices.suffice(self._never)

    @property
    def deny(self) -> bool:
        """Whether f+1 validators deny this token access."""
        return self._voices.suffice(self._denying)

    @property
    def remember(self) -> bool:
        """Whether f+1 validators report that the payment id was used in a block that they have
        since pruned.
        """
        return self._voices.suffice(self._remembering)

    @property
    def answered(self) -> bool:
        """Whether f+1 validators have responded."""
        return self._voices.suffice(self._heard_from)

    async def ask(self) -> ReceiptOutcome | None:
        """Return the first proven outcome, or None once f+1 validators report none or all nodes
        have been queried.
        """
        left, at_once = self._endpoints.ordered(), self._voices.needed
        under_way: set[asyncio.Task[ReceiptOutcome | None]] = set()
        try:
            while not self.agree and (under_way or left):
                while left and len(under_way) + self._voices.count(self._never) < at_once:
                    under_way.add(asyncio.create_task(self._one(left.pop(0))))
                done, under_way = await asyncio.wait(
                    under_way,
                    timeout=HEDGE_AFTER_S if left else None,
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
        """Return the verified outcome from one node. If it has none, record its response and return
        None.
        """
        began_s = self._endpoints.asked(endpoint, READ)
        try:
            if self._endpoints.balanced and endpoint.keys & self._heard_from:
                # This may reach a different node.
                async with self._endpoints.fresh_connection(endpoint) as way:
                    answer = await self._call(way)
            else:
                answer = await self._call(endpoint)
            self.responded = True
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
                self.used = f"{answer.node} reports that this id was used: {archived.message}"
            return None
        return self._checker.receipt_of_id(answer.node, document, self._account, self._id, None)


class _MergedLookup(_ValidatorLookup):
    """One round of asking the validators which of several ids were used. Here `agree` means that
    f+1 validators with the full history have reported no ids other than `used_ids`.
    """

    def __init__(
        self, endpoints: Endpoints, checker: Checker, account: AccountId, ids: Sequence[PaymentId]
    ) -> None:
        super().__init__(endpoints, checker, account, ids[0])
        self._body = msgspec.json.encode({"ids": [each.hex() for each in ids]})
        self.used_ids: set[str] = set()

    async def _call(self, endpoint: Endpoint) -> HttpAnswer:
        path = f"/v1/accounts/{self._account.hex()}/ids"
        return await self._endpoints.call(endpoint, "POST", path, body=self._body)

    def _heard(self, answer: HttpAnswer) -> None:
        # An older release lacks the route, and a customer's token may not use it.
        with suppress(NotFound, Denied):
            response = read_json(answer, UsedIdsAnswer)
            self.used_ids.update(response.used)
            if response.complete:
                self._never.add(answer.key)


class _Pruned(msgspec.Struct, frozen=True):
    height: int | None = None
    """The height of the transaction's block, if the node still knows it."""


def _names_a_block(answer: HttpAnswer) -> bool:
    """Return whether a node's error response about pruned blocks gives the height at which the
    payment id was used.
    """
    try:
        return msgspec.json.decode(answer.body, type=_Pruned).height is not None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return False
