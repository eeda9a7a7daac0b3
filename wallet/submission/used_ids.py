"""Looks up whether an (account, id) pair has ever had an outcome. The wallet checks this before it
signs with an id that the caller chose.

The ledger reserves an id for about two days (`id_reserved_ms`) and then allows it to be reused. For
a later retry, this module asks the validators, which remember the ids of pruned blocks too. The
books service supplies the receipts of those blocks, and is trusted to report an id as unused only
while too few validators have complete ids. `IdempotencyCheck` acts on the result.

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
from typing import TYPE_CHECKING, Final, TypeVar

from tallystick.network.proofs.id_statements import IDS_MAX, IdFinding, IdUse
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.wallet.core.outcomes import ReceiptOutcome, Reference
from tallystick.wallet.errors import (
    Archived,
    Denied,
    Unreachable,
    WalletError,
)
from tallystick.wallet.submission.batching import UNMERGED_CALLS_MAX, Batch, Batcher, QueueTimeout
from tallystick.wallet.submission.validator_lookups import BulkLookup, ValidatorLookup, needs_relay
from tallystick.wallet.transport import request_ids
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.verification.response_checks import Checker

if TYPE_CHECKING:
    from tallystick.wallet.history.client import BooksClient
    from tallystick.wallet.reads.node_reader import Reader

T = TypeVar("T")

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

REFUTATION_TIMEOUT_S: Final = 2.0
"""Seconds to ask the validators about an id that one node has refused as already used."""

LOOKUP_FAILED: Final = "Nothing was sent: could not check whether this id was used before"
LOOKUP_FAILED_HINT: Final = "Retry with the same id when the servers are reachable."


class Word(StrEnum):
    """The source that the wallet relied on to conclude that a payment id is unused: the validators,
    the books service, or only the ledger's own duplicate check.
    """

    MEMBERS = "members"
    """f+1 validators with complete ids report none, and at least one of them is
    honest.
    """
    BOOKS = "books"
    """Too few validators have complete ids, and the books service reports none.
    This trusts a single server.
    """
    LEDGER = "ledger"
    """The full history is unavailable: the validators lack it and `network.json` lists no books
    service, or the token may not read it. Only the ledger's reservation, about two days, and then
    the node that receives the transaction prevent duplicates.
    """


@dataclass(frozen=True, slots=True)
class NoOutcome:
    """The result of a lookup that found no outcome for an id."""

    word: Word

    @property
    def ever(self) -> bool:
        """Whether the id is known to be unused in the ledger's entire history. If False, only the
        node that receives a transaction can refuse an id that is older than about two days.
        """
        return self.word is not Word.LEDGER

    def __bool__(self) -> bool:
        return False


class UsedBefore(Archived):
    """Validators remember that an id was used, but no server supplied the receipt."""

    use: IdUse | None = None
    """The use, if f+1 validators agree on it."""


def _build_used_error(finding: IdFinding) -> UsedBefore:
    use = finding.use
    if use is None:
        message = f"A validator reports that this id was used in block {finding.claims[0].height}"
    else:
        verb = "paid" if use.is_settled and not use.lacks_terms else "used"
        if use.has_failed and use.reason in BY_NUMBER:
            verb = f"used by a payment that failed ({BY_NUMBER[use.reason].code})"
        message = f"The validators report that this id was already {verb} in block {use.height}"
        if use.is_settled and use.lacks_terms:
            message += ", but too few of them know for which payee and amount"
    error = UsedBefore(f"{message}. No server supplied the receipt, and nothing was sent.")
    error.use = use
    return error


class UsedIds:
    """Looks up whether idempotency keys were used before, for one wallet."""

    def __init__(
        self,
        endpoints: Endpoints,
        reader: "Reader",
        checker: Checker,
        books: "BooksClient",
        now_ms: Callable[[], int],
    ) -> None:
        self.has_own_history = False
        """Whether the caller looks up `Word.LEDGER` results in its own books database. It then
        gets that result, or `Archived` for a used id, while the books service is unreachable.
        """
        self._books_down_until_s = self._unchecked_until_s = -math.inf
        self._endpoints = endpoints
        self._reader = reader
        self._checker = checker
        self._books = books
        self._now_ms = now_ms
        self._has_seen_pruning = False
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
        self._checker.epochs.reset_after_fork()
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

    async def refutes_old_use(self, reference: Reference) -> bool:
        """Return whether f+1 validators show that a node was wrong to refuse a transaction with
        ID_ALREADY_USED: the id is unused, or this very transaction has used it.
        """
        try:
            outcome = await self.outcome_ever(reference.account, reference.id, REFUTATION_TIMEOUT_S)
        except WalletError:
            return False
        if isinstance(outcome, NoOutcome):
            return outcome.word is Word.MEMBERS
        return outcome.reference.digest == reference.digest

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

        async def look_up(batch: Sequence[bytes]) -> BulkLookup:
            lookup = await self.query_validators(account, batch, self.has_own_history)
            if not (lookup.has_quorum or lookup.is_complete):
                raise Unreachable(lookup.last_failure or "too few validators responded")
            return lookup

        candidates, is_complete = set[bytes](), True
        for start in range(0, len(ids), IDS_MAX):
            batch = ids[start : start + IDS_MAX]
            lookup = await self._retry(partial(look_up, batch), timeout_s)
            is_refused = not (lookup.has_unused_quorum or lookup.is_complete)
            if lookup.lacks_relay and self.has_own_history:
                is_complete = False
            elif lookup.lacks_relay and self._books.known:
                is_refused = True
            candidates.update(id_ for id_ in batch if is_refused or id_.hex() in lookup.used_ids)
            is_complete &= lookup.is_complete or not lookup.pruned
        return candidates, is_complete

    async def find_reported_id(
        self, account: AccountId, ids: Sequence[bytes], timeout_s: float
    ) -> bytes | None:
        """Return an id that a validator reports as used and f+1 do not refute, or else None."""
        for start in range(0, len(ids), IDS_MAX):
            batch = ids[start : start + IDS_MAX]
            findings = await self._retry(partial(self._fetch_findings, account, batch), timeout_s)
            for payment_id, finding in zip(batch, findings, strict=True):
                if (finding.claims or finding.has_unsigned_claim) and not finding.is_unused:
                    return payment_id
        return None

    async def query_validators(
        self, account: AccountId, ids: Sequence[bytes], accepts_pruned: bool = False
    ) -> BulkLookup:
        """Ask the validators once about at most `IDS_MAX` ids, and return their responses."""
        lookup = BulkLookup(self._endpoints, self._checker, account, ids, self._now_ms())
        lookup.accepts_pruned = accepts_pruned
        await lookup.run()
        return lookup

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
        await self._checker.epochs.refresh_validator_set()
        finding = None
        is_busy = self._active_lookups > UNMERGED_CALLS_MAX
        if (
            self._has_seen_pruning
            or (is_busy and time.monotonic() >= self._unmerged_until_s)
            or needs_relay(self._endpoints, self._checker)
        ):
            finding = await self._fetch_finding(account, id_)
            if finding.is_unused and not finding.claims:
                return await self._confirm_unused(account, id_, finding)
            is_claimed = finding.claims or finding.has_unsigned_claim
            if not is_claimed and time.monotonic() < self._pruned_until_s:
                with suppress(Unreachable):
                    return await self._look_up_in_books(account, id_)
        lookup = ValidatorLookup(self._endpoints, self._checker, account, id_)
        outcome = await lookup.run()
        self._has_seen_pruning |= lookup.pruned
        if finding is None and outcome is None and lookup.pruned and not lookup.has_unused_quorum:
            finding = await self._fetch_finding(account, id_)
        finding = finding or IdFinding()
        if outcome is not None:
            return self._check_against_finding(outcome, finding)
        if finding.is_unused:
            return await self._confirm_unused(account, id_, finding)
        try:
            result = await self._consult_other_sources(lookup, account, id_)
        except (Unreachable, Archived):
            if finding.use is None or not finding.use.status:
                raise
            raise _build_used_error(finding) from None
        if result == NoOutcome(Word.MEMBERS):
            result = await self._confirm_unused(account, id_, finding)
        return self._check_against_finding(result, finding)

    async def _confirm_unused(
        self, account: AccountId, id_: PaymentId, finding: IdFinding
    ) -> ReceiptOutcome | NoOutcome:
        """Ask the books service about an id that too few validators report as unused.

        Its outage stops no payment, because the listed validators have reported the id as unused.
        """
        outcome = None
        if (
            finding.lacks_relay
            and self._books.known
            and time.monotonic() >= self._unchecked_until_s
        ):
            try:
                async with asyncio.timeout(self._endpoints.patience.answer_s):
                    outcome = await self._books.outcome(account, id_, 0)
            except Archived:
                raise
            except (WalletError, TimeoutError):
                self._unchecked_until_s = time.monotonic() + SKIP_NODES_S
        return NoOutcome(Word.MEMBERS) if outcome is None else outcome

    def _check_against_finding(
        self, result: ReceiptOutcome | NoOutcome, finding: IdFinding
    ) -> ReceiptOutcome | NoOutcome:
        """Return a server's result, or raise `UsedBefore` if it omits a use that validators report.

        A recent use is ignored, because servers may lag and the ledger still rejects its duplicate.
        """
        recent_ms = self._now_ms() - self._checker.genesis.parameters.max_validity_ms
        use = finding.use
        if isinstance(result, NoOutcome):
            if any(claim.time_ms < recent_ms for claim in finding.claims):
                raise _build_used_error(finding)
            if finding.has_unsigned_claim and result.word is not Word.MEMBERS:
                raise Unreachable("a node reports that the id was used, and too few can confirm it")
        elif use is not None and use.time_ms < recent_ms and (result.height or 0) < use.height:
            raise _build_used_error(finding)  # the receipt of an earlier use or outcome
        return result

    async def _consult_other_sources(
        self, lookup: ValidatorLookup, account: AccountId, id_: PaymentId
    ) -> ReceiptOutcome | NoOutcome:
        """Conclude a lookup in which no node had a receipt."""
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

    async def _fetch_finding(self, account: AccountId, id_: PaymentId) -> IdFinding:
        """Ask the validators about an id, in a request that concurrent calls share."""
        if self._active_lookups > UNMERGED_CALLS_MAX:
            key = (account, request_ids.current_request_id())
            queue_s = self._endpoints.patience.answer_s
            with suppress(QueueTimeout):
                return await self._batcher.submit(key, (account, id_), IDS_MAX, queue_s)
        return (await self._fetch_findings(account, [id_]))[0]

    async def _look_up_batch(
        self, batch: Batch[tuple[AccountId, PaymentId], IdFinding]
    ) -> list[IdFinding]:
        items = batch.seal()
        return await self._fetch_findings(items[0][0], [id_ for _, id_ in items]) if items else []

    async def _fetch_findings(self, account: AccountId, ids: Sequence[bytes]) -> list[IdFinding]:
        """Return what the validators say about each id. Raise `Unreachable` if none responds."""
        lookup = await self.query_validators(account, ids)
        if not lookup.is_complete:
            self._unmerged_until_s = time.monotonic() + SKIP_MERGING_S
            # A rate limit or a brief outage must not leave the decision to the books service.
            if lookup.last_failure and not lookup.has_response:
                raise Unreachable(lookup.last_failure)
        return list(map(lookup.build_finding, ids))

    async def _look_up_pruned(
        self, lookup: ValidatorLookup, account: AccountId, id_: PaymentId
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
