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
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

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
from tallystick.wallet.submission.batching import UNMERGED_CALLS_MAX, Batch, Batcher, QueueTimeout
from tallystick.wallet.submission.used_ids_bulk import IDS_MAX, UsedIdsResponse
from tallystick.wallet.transport import request_ids
from tallystick.wallet.transport.endpoints import READ, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

if TYPE_CHECKING:
    from tallystick.wallet.history.client import BooksClient
    from tallystick.wallet.reads.node_reader import Reader

T = TypeVar("T")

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

OWN_HISTORY_AFTER_S: Final = 2.0
"""Seconds to wait for the books service if the caller has its own copy of the history."""

LOOKUP_FAILED: Final = "Nothing was sent: could not check whether this id was used before"
LOOKUP_FAILED_HINT: Final = "Retry with the same id when the servers are reachable."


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


class UsedIds:
    """Looks up whether idempotency keys were used before, for one wallet."""

    def __init__(
        self, endpoints: Endpoints, reader: "Reader", checker: Checker, books: "BooksClient"
    ) -> None:
        self.has_own_history = False
        """Whether the caller looks up `Word.LEDGER` results in its own books database. It then
        gets that result, or `Archived` for a used id, while the books service is unreachable.
        """
        self._books_down_until_s = -math.inf
        self._endpoints = endpoints
        self._reader = reader
        self._checker = checker
        self._books = books
        self._pruned_until_s = self._denied_until_s = -math.inf
        self._height = 0
        self._height_fetched_s = -math.inf
        self._batcher = Batcher(self._look_up_batch)
        self._unmerged_until_s = -math.inf
        self._active_lookups = 0
        """The number of lookups in progress."""

    def reset_after_fork(self) -> None:
        """Drop the parent process's unsent lookups after a fork."""
        self._batcher.reset_after_fork()
        self._active_lookups = 0

    def expire_cached_height(self) -> None:
        """Make the next lookup in the books service cover the nodes' latest block.

        Call this if "unused" will be reported to the caller. Otherwise a lookup may miss the latest
        blocks, because the ledger rejects a duplicate that is sent.
        """
        self._height_fetched_s = -math.inf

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
        return await self._retry(partial(self._look_up_once, account, id_), timeout_s)

    async def find_candidates(
        self, account: AccountId, ids: Sequence[bytes], timeout_s: float | None = None
    ) -> tuple[set[bytes], bool]:
        """Ask f+1 validators concurrently which of these ids an account may have used.

        Returns:
            Those ids, or all if the validators cannot tell, and whether the result covers the full
            history. Only a caller that `has_own_history` gets one that does not.

        Raises:
            Unreachable: Too few validators responded within `timeout_s`.
        """

        async def look_up(batch: Sequence[PaymentId]) -> _MergedLookup:
            lookup = _MergedLookup(self._endpoints, self._checker, account, batch)
            lookup.accepts_pruned = self.has_own_history
            await lookup.run()
            if not lookup.has_quorum:
                raise Unreachable(lookup.last_failure or "too few validators responded")
            return lookup

        candidates, is_complete = set[bytes](), True
        for start in range(0, len(ids), IDS_MAX):
            batch = [PaymentId(id_) for id_ in ids[start : start + IDS_MAX]]
            lookup = await self._retry(partial(look_up, batch), timeout_s)
            is_refused = not lookup.has_unused_quorum
            candidates.update(id_ for id_ in batch if is_refused or id_.hex() in lookup.used_ids)
            is_complete &= not lookup.pruned
        return candidates, is_complete

    async def _retry(self, look_up: Callable[[], Awaitable[T]], timeout_s: float | None) -> T:
        """Repeat a lookup, with growing pauses, while too few servers respond."""
        timeouts = self._endpoints.patience
        limit_s = timeouts.unreachable_s if timeout_s is None else timeout_s
        deadline_s = time.monotonic() + limit_s
        pause_s = timeouts.pause_s
        while True:
            self._active_lookups += 1
            try:
                return await look_up()
            except Unreachable as error:
                if self._endpoints.closed or time.monotonic() + pause_s >= deadline_s:
                    message = f"{LOOKUP_FAILED} ({error.message})"
                    raise Unreachable(message, hint=LOOKUP_FAILED_HINT) from None
            finally:
                self._active_lookups -= 1
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, timeouts.pause_s_max)

    async def _look_up_once(self, account: AccountId, id_: PaymentId) -> ReceiptOutcome | NoOutcome:
        """Make one attempt to find out whether a payment id was used, asking the validators and, if
        necessary, the books service. Raise `Unreachable` if too few respond.
        """
        if time.monotonic() < self._denied_until_s:
            return NoOutcome(Word.LEDGER)
        if self._books.known and time.monotonic() < self._pruned_until_s:
            with suppress(Unreachable):
                return await self._look_up_in_books(account, id_)
        if await self._is_unused_in_merged_lookup(account, id_):
            return NoOutcome(Word.MEMBERS)
        lookup = _ValidatorLookup(self._endpoints, self._checker, account, id_)
        outcome = await lookup.run()
        if outcome is not None:
            return outcome
        if lookup.has_unused_quorum:
            return NoOutcome(Word.MEMBERS)
        if lookup.pruned:
            return await self._look_up_pruned(lookup, account, id_)
        if not lookup.is_denied:
            raise Unreachable(lookup.last_failure or "too few validators responded")
        if self._books.known:  # The books service accepts tokens that are bound to accounts.
            return await self._look_up_in_books(account, id_)
        self._denied_until_s = time.monotonic() + SKIP_NODES_S
        return NoOutcome(Word.LEDGER)

    async def _is_unused_in_merged_lookup(self, account: AccountId, id_: PaymentId) -> bool:
        """Return True if a lookup shared with concurrent calls shows that the id is unused, and
        False if the id must be looked up individually.
        """
        if self._active_lookups <= UNMERGED_CALLS_MAX or time.monotonic() < self._unmerged_until_s:
            return False
        key = (account, request_ids.current_request_id())
        queue_s = self._endpoints.patience.answer_s
        try:
            return await self._batcher.submit(key, (account, id_), IDS_MAX, queue_s)
        except QueueTimeout:
            return False

    async def _look_up_batch(self, batch: Batch[tuple[AccountId, PaymentId], bool]) -> list[bool]:
        """Return for each id of a batch whether f+1 validators report it as unused. Raise
        `Unreachable` if too few respond.
        """
        items = batch.seal()
        if len(items) < 2:
            return [False] * len(items)
        ids = [id_ for _, id_ in items]
        account, _ = items[0]
        lookup = _MergedLookup(self._endpoints, self._checker, account, ids)
        await lookup.run()
        if lookup.has_unused_quorum:
            return [payment_id.hex() not in lookup.used_ids for payment_id in ids]
        self._unmerged_until_s = time.monotonic() + SKIP_MERGING_S
        if lookup.responded:
            return [False] * len(ids)
        raise Unreachable(lookup.last_failure or "too few validators responded")

    async def _look_up_pruned(
        self, lookup: "_ValidatorLookup", account: AccountId, id_: PaymentId
    ) -> ReceiptOutcome | NoOutcome:
        """Look up a payment id in the books service, because the nodes have pruned old blocks.
        Raise `Archived` if validators report that the id was used but no receipt is available.
        """
        if time.monotonic() < self._books_down_until_s or not self._books.known:
            if lookup.used_message:
                raise Archived(lookup.used_message)
            if not lookup.has_quorum:  # The unresponsive nodes may have the full history.
                raise Unreachable(lookup.last_failure or "too few validators responded")
            return NoOutcome(Word.LEDGER)
        if not lookup.used_message:
            self._pruned_until_s = time.monotonic() + SKIP_NODES_S
        outcome = await self._look_up_in_books(account, id_)
        if isinstance(outcome, NoOutcome) and lookup.has_pruned_use_quorum:
            raise Archived(lookup.used_message)
        return outcome

    async def _look_up_in_books(
        self, account: AccountId, id_: PaymentId
    ) -> ReceiptOutcome | NoOutcome:
        try:
            min_height = await self._fetch_recent_height()
            async with asyncio.timeout(OWN_HISTORY_AFTER_S if self.has_own_history else None):
                outcome = await self._books.outcome(account, id_, min_height)
        except Archived:
            raise
        except Denied:
            return NoOutcome(Word.LEDGER)
        except (WalletError, TimeoutError) as error:
            if self.has_own_history and isinstance(error, Unreachable | TimeoutError):
                self._books_down_until_s = time.monotonic() + SKIP_NODES_S
                self._pruned_until_s = -math.inf
            cause = error.message if isinstance(error, WalletError) else "it timed out"
            # Listed books that fail never fall back to the ledger's two days.
            raise Unreachable(
                f"the nodes cannot tell, and the books service lookup failed: {cause}"
            ) from None
        return NoOutcome(Word.BOOKS) if outcome is None else outcome

    async def _fetch_recent_height(self) -> int:
        """Return a recent block height that the books service must have indexed before its report
        that an id is unused can be trusted.

        Later blocks need no lookup, because the ledger itself still rejects duplicates of their
        ids.
        """
        max_validity_s = self._checker.genesis.parameters.max_validity_ms / 1_000
        max_age_s = min(RECENT_S, max_validity_s / 4)
        if time.monotonic() - self._height_fetched_s > max_age_s:
            height = await self._reader.height(HEIGHT_WAIT_S)
            if not height:
                raise Unreachable("too few validators reported the ledger's height")
            self._height = height
            self._height_fetched_s = time.monotonic()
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
        self._quorum = ResponseQuorum(checker, endpoints)
        self._unused_keys: set[bytes] = set()
        """TLS keys of the nodes that have the full history and report no outcome."""
        self._denied_keys: set[bytes] = set()
        self._pruned_use_keys: set[bytes] = set()
        self._responded_keys: set[bytes] = set()
        self.pruned = False
        self.responded = False
        self.used_message = ""
        """A node's report that the id was used in a pruned block."""
        self.last_failure = ""
        """Why the last failed request failed."""

    @property
    def has_unused_quorum(self) -> bool:
        """Whether f+1 validators report that the id never had an outcome."""
        return self._quorum.is_reached(self._unused_keys)

    @property
    def is_denied(self) -> bool:
        """Whether f+1 validators deny this token access."""
        return self._quorum.is_reached(self._denied_keys)

    @property
    def has_pruned_use_quorum(self) -> bool:
        """Whether f+1 validators report that the payment id was used in a block that they have
        since pruned.
        """
        return self._quorum.is_reached(self._pruned_use_keys)

    @property
    def has_quorum(self) -> bool:
        """Whether f+1 validators have responded."""
        return self._quorum.is_reached(self._responded_keys)

    async def run(self) -> ReceiptOutcome | None:
        """Return the first proven outcome, or None once f+1 validators report none or all nodes
        have been queried.
        """
        untried_nodes = self._endpoints.ordered()
        concurrency = self._quorum.needed
        pending: set[asyncio.Task[ReceiptOutcome | None]] = set()
        try:
            while not self.has_unused_quorum and (pending or untried_nodes):
                unused_count = self._quorum.count_validators(self._unused_keys)
                while untried_nodes and len(pending) + unused_count < concurrency:
                    endpoint = untried_nodes.pop(0)
                    pending.add(asyncio.create_task(self._query_node(endpoint)))
                done, pending = await asyncio.wait(
                    pending,
                    timeout=HEDGE_AFTER_S if untried_nodes else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                if not done:
                    concurrency += 1  # the nodes are slow, so ask one more
                outcomes = [task.result() for task in done]
                for outcome in outcomes:
                    if outcome is not None:
                        return outcome
            return None
        finally:
            for task in pending:
                task.cancel()

    async def _query_node(self, endpoint: Endpoint) -> ReceiptOutcome | None:
        """Return the verified outcome from one node. If it has none, record its response and return
        None.
        """
        started_s = self._endpoints.asked(endpoint, READ)
        try:
            if self._endpoints.balanced and endpoint.keys & self._responded_keys:
                # This may reach a different node.
                async with self._endpoints.open_fresh_connection(endpoint) as pinned_endpoint:
                    response = await self._send_request(pinned_endpoint)
            else:
                response = await self._send_request(endpoint)
            self.responded = True
            outcome = await self._checker.run(self._handle_response, response)
        except Silent as no_response:
            self._endpoints.silent(endpoint, no_response)
            self.last_failure = str(no_response)
            return None
        except WalletError as error:
            self._endpoints.failed(endpoint, error.message)
            self.last_failure = error.message
            return None
        self._responded_keys.add(response.key)
        self._endpoints.well(endpoint)
        self._endpoints.took(endpoint, READ, started_s)
        return outcome

    async def _send_request(self, endpoint: Endpoint) -> HttpAnswer:
        path = f"/v1/receipts/{self._account.hex()}/{self._id.hex()}"
        return await self._endpoints.call(endpoint, "GET", path)

    def _handle_response(self, response: HttpAnswer) -> ReceiptOutcome | None:
        """Return the verified outcome in a response, or record why the node has none."""
        try:
            document = read_json(response, dict[str, Any])
        except NotFound:
            self._unused_keys.add(response.key)
            return None
        except Denied:
            self._denied_keys.add(response.key)
            return None
        except Archived as error:
            self.pruned = True
            if _has_block_height(response):
                self._pruned_use_keys.add(response.key)
                self.used_message = (
                    f"{response.node} reports that this id was used: {error.message}"
                )
            return None
        return self._checker.receipt_of_id(response.node, document, self._account, self._id, None)


class _MergedLookup(_ValidatorLookup):
    """One round of asking the validators which of several ids were used. Here `agree` means that
    f+1 validators with the full history have reported no ids other than `used_ids`.
    """

    def __init__(
        self, endpoints: Endpoints, checker: Checker, account: AccountId, ids: Sequence[PaymentId]
    ) -> None:
        super().__init__(endpoints, checker, account, ids[0])
        self._body = msgspec.json.encode({"ids": [payment_id.hex() for payment_id in ids]})
        self.used_ids: set[str] = set()
        self.accepts_pruned = False

    async def _send_request(self, endpoint: Endpoint) -> HttpAnswer:
        path = f"/v1/accounts/{self._account.hex()}/ids"
        return await self._endpoints.call(endpoint, "POST", path, body=self._body)

    def _handle_response(self, http_response: HttpAnswer) -> None:
        if 400 <= http_response.status < 500 and http_response.status != 429:
            return  # an older release lacks the route, and a customer's token may not use it
        response = read_json(http_response, UsedIdsResponse)
        self.used_ids.update(response.used)
        if response.complete or self.accepts_pruned:
            self._unused_keys.add(http_response.key)
            self.pruned |= not response.complete


class _PrunedProblem(msgspec.Struct, frozen=True):
    height: int | None = None
    """The height of the transaction's block, if the node still knows it."""


def _has_block_height(response: HttpAnswer) -> bool:
    """Return whether a node's error response about pruned blocks gives the height at which the
    payment id was used.
    """
    try:
        return msgspec.json.decode(response.body, type=_PrunedProblem).height is not None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return False
