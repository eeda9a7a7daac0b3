"""Client for sorting a bank's open sanctions hits, and for deciding up to 100 of them at once."""

from collections.abc import Sequence
from typing import Literal
from urllib.parse import urlencode

import msgspec
from msgspec import Struct

from tallystick.wallet.core.screening_statements import describe_action, describe_batch
from tallystick.wallet.errors import BadFile, Untrusted
from tallystick.wallet.history.screening_hits import HitFact, ScreeningHits

HitOrder = Literal["oldest", "weakest", "strongest", "name", "entry"]


class OpenHitMatch(Struct, frozen=True):
    """A list entry that a hit's party matches."""

    list_name: str
    entry_id: str
    listed_name: str
    score: int
    reasons: tuple[str, ...]
    facts: tuple[HitFact, ...]


class OpenHit(Struct, frozen=True):
    """A sanctions hit that awaits a decision."""

    id: str
    case: int
    found_ms: int
    screened_name: str
    facts: tuple[HitFact, ...]
    matches: tuple[OpenHitMatch, ...]
    can_batch: bool
    """False for a freeze or a missing message, which is decided in its case."""


class WaitingHitBatch(Struct, frozen=True):
    """A batch of hits that one reviewer has signed."""

    hits: tuple[str, ...]
    signed_by: str


class OpenHits(Struct, frozen=True):
    """One page of open hits."""

    hits: tuple[OpenHit, ...]
    total: int
    next: int | None
    """The `offset` of the next page."""
    batches: tuple[WaitingHitBatch, ...]


class HitBatch(Struct, frozen=True):
    """Hits that can be decided together."""

    hits: tuple[OpenHit, ...]
    statement: str | None
    """The text to sign to clear them, or None if the bank's signed log has not been started."""


class _BatchResult(Struct, frozen=True):
    waiting: int


class HitBatches:
    """The open hits of the token's bank, available as `wallet.books.hit_batches`.

    The token and the key are those that `wallet.books.hits` needs.
    """

    def __init__(self, hits: ScreeningHits) -> None:
        self._request, self._sign = hits._request, hits._sign

    async def list_open(self, *, sort: HitOrder = "oldest", offset: int = 0) -> OpenHits:
        """List up to 100 open hits.

        Args:
            sort: The order. `weakest` and `strongest` refer to the score.
            offset: The `next` of the previous page.

        Returns:
            The hits, and the batches that need a second signature.

        Raises:
            Denied: The token is invalid or does not permit this request.
            Unreachable: The books service did not respond.
        """
        query = urlencode({"sort": sort, "offset": offset})
        return await self._request(f"/v1/hits?{query}", OpenHits)

    async def review(self, ids: Sequence[str]) -> HitBatch:
        """Fetch the hits of a batch, so that the officer can read each before deciding.

        Args:
            ids: Up to 100 ids, or at least the first 12 digits of each.

        Returns:
            The batch, for `clear` or `confirm`.

        Raises:
            BadFile: There is no id, or one is empty.
            NotAccepted: A hit is not open, or must be decided in its case.
            Untrusted: The response or its statement has other hits.
        """
        prefixes = tuple(id_.strip().lower() for id_ in ids)
        if not (prefixes and all(prefixes)):
            raise BadFile("a hit's id is missing", hint="Copy the ids from the list of open hits.")
        batch = await self._request(f"/v1/hits?{urlencode({'ids': ','.join(prefixes)})}", HitBatch)
        text = describe_batch(describe_action("clear_hit", hit.id) for hit in batch.hits)
        is_stated = batch.statement is None or batch.statement.startswith(f"{text} Reference: ")
        if not (is_stated and all(hit.id.startswith(prefixes) for hit in batch.hits)):
            raise Untrusted("the books service returned a batch with other hits")
        return batch

    async def clear(self, batch: HitBatch, reason: str) -> int:
        """Clear all of a batch's hits, with one signature of the wallet's key.

        Args:
            batch: The batch, from `review`.
            reason: Why none of the parties is listed. It is kept in each case's history.

        Returns:
            How many of the hits stay open until a second officer clears them.

        Raises:
            NotAccepted: The reason is empty, or a hit has been decided. Nothing was changed.
            DecisionUnknown: The response was lost.
        """
        signature = self._sign(batch.statement) if batch.statement else ""
        return await self._submit_decision(batch, "clear_hit", reason, signature)

    async def confirm(self, batch: HitBatch, reason: str) -> None:
        """Confirm all of a batch's hits, and freeze the parties who are the bank's customers.

        Args:
            batch: The batch, from `review`.
            reason: Why the parties are the listed ones. It is kept in each case's history.

        Raises:
            NotAccepted: The reason is empty, or a hit has been decided. Nothing was changed.
            DecisionUnknown: The response was lost.
        """
        await self._submit_decision(batch, "confirm_hit", reason, "")

    async def _submit_decision(
        self, batch: HitBatch, action: str, reason: str, signature: str
    ) -> int:
        ids = [hit.id for hit in batch.hits]
        body = {"action": action, "hits": ids, "text": reason, "signature": signature}
        return (await self._request("/v1/hits", _BatchResult, msgspec.json.encode(body))).waiting
