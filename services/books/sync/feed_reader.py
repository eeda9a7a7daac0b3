"""Verifies the pages of a bank's feed, and collects the signatures that prove each one complete.

One validator serves a page, and f others sign the summary that they derive for the same range. If
summaries differ, the one with f+1 signatures is true, and the signers of any other are faulty.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from tallystick.network.proofs.cosignatures import check_cosignature
from tallystick.network.proofs.feed_pages import (
    FEED_PAGE,
    FeedPage,
    FeedSummary,
    SignedFeedSummary,
    check_feed_block,
    summarize_blocks,
)
from tallystick.network.proofs.trust import Trust
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier, DivergentHistory
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.books.sync.node_selection import HistoryUnavailable
from tallystick.services.database.blocks.certified_block import VerifiedRange, blocks_from_page

HEDGE_S: Final = 0.4
"""How long the first f co-signers get before all other validators are asked too."""


class FeedValidators(Protocol):
    """The validators that can co-sign a bank's pages."""

    @property
    def names(self) -> Sequence[str]:
        """Their names, in order of preference."""
        ...

    async def fetch_feed_summary(self, name: str, first: int, last: int) -> SignedFeedSummary:
        """Return a validator's unverified summary of a range. Raises `NodeRequestError`, or
        `Refused(BELOW_SNAPSHOT)` if it has pruned the range.
        """
        ...

    async def update_trust(self, trust: Trust, epoch: int | None) -> None:
        """Fetch the validator set changes up to `epoch`, or with None ask every validator for its
        newest. Raises `NodeRequestError`.
        """
        ...


class FeedFault(NamedTuple):
    """A validator's false statement about a feed."""

    validator: str
    height: int
    reason: str
    evidence: tuple[SignedFeedSummary, ...] = ()
    """The validator's summary, followed by the f+1 that contradict it."""


class _Vote(NamedTuple):
    validator: str
    signed: SignedFeedSummary


class FeedReader:
    """Turns one bank's unverified pages into verified ranges."""

    def __init__(
        self,
        bank: int,
        validators: FeedValidators,
        trust: Trust,
        report_fault: Callable[[FeedFault], Awaitable[None]],
    ) -> None:
        self._bank, self._validators, self._trust = bank, validators, trust
        self._report_faulty_validator = report_fault
        self._cosigners = list(validators.names)
        """In order of preference, which is the most recent signers first."""
        self._newest_members = trust.get_members(None)
        self._has_asked_for_epochs = False

    async def verify_next_page(
        self, verifier: BlockRangeVerifier, data: bytes, source: str
    ) -> VerifiedRange:
        """Verify the page that the validator `source` served, and advance `verifier` to its end.

        Raises:
            Refused: The page is invalid or incomplete, so its source is faulty.
            NodeRequestError: Too few validators have signed it.
            HistoryUnavailable: Too few validators still have these blocks.
        """
        try:
            page, block_range = await asyncio.to_thread(self._check_page, verifier, data)
        except DivergentHistory:
            raise
        except Refused as error:
            await self._report_faulty_validator(
                FeedFault(source, verifier.height + 1, error.detail)
            )
            raise
        # Learn the newest validator set first. Otherwise retired keys could sign a long catch-up.
        if not self._has_asked_for_epochs:
            await self._validators.update_trust(self._trust, None)
            self._has_asked_for_epochs = True
        summary = summarize_blocks(self._bank, page.blocks)
        source_vote = _Vote(source, SignedFeedSummary(summary, page.cosignatures[0]))
        required_epoch = verifier.epoch
        if block_range.epoch_step is not None:
            required_epoch += 1
        await self._update_trust_to_epoch(required_epoch)
        if self._trust.epoch < required_epoch:
            raise NodeRequestError(
                f"no validator provides the validator set of epoch {required_epoch}"
            )
        await self._check_vote(source_vote, summary)
        votes = await self._collect_votes(source_vote)
        if votes[0].signed.summary != summary:
            raise Refused(RejectReason.BAD_PROOF, "the other validators contradict its feed")
        cosignatures = sorted((vote.signed.cosignature for vote in votes), key=attrgetter("signer"))
        verifier.advance(block_range)
        signed_page = FEED_PAGE.encode(replace(page, cosignatures=tuple(cosignatures)))
        return VerifiedRange(signed_page, block_range.blocks, block_range.epoch_step)

    def _check_page(
        self, verifier: BlockRangeVerifier, data: bytes
    ) -> tuple[FeedPage, VerifiedRange]:
        page = FEED_PAGE.decode(data)
        require_proof(page.bank == self._bank, f"the page is for bank {page.bank}")
        require_proof(len(page.cosignatures) == 1, "the page does not have exactly one signature")
        links, step = verifier.check_headers(page.to_header_range())
        for block in page.blocks:
            check_feed_block(block)
        return page, VerifiedRange(data, blocks_from_page(page, links), step)

    async def _update_trust_to_epoch(self, epoch: int) -> None:
        trust = self._trust
        if epoch > trust.epoch:
            await self._validators.update_trust(trust, epoch)
        if trust.epoch != self._newest_members.epoch:
            self._newest_members = trust.get_members(trust.get_step(trust.epoch))

    async def _check_vote(self, vote: _Vote, served: FeedSummary) -> None:
        """Raise `NodeRequestError` unless a current validator signed a summary of the served
        range.
        """
        summary, cosignature = vote.signed.summary, vote.signed.cosignature
        await self._update_trust_to_epoch(cosignature.epoch)
        chain, lane = self._trust.chain, self._trust.genesis.lane
        try:
            require_proof(
                replace(summary, digest=served.digest) == served, "it signed other blocks"
            )
            statement = summary.build_statement(chain, lane)
            check_cosignature(cosignature, statement, chain, lane, self._newest_members)
        except Refused as error:
            raise NodeRequestError(f"{vote.validator}: {error.detail}") from None

    async def _fetch_vote(self, name: str, served: FeedSummary) -> _Vote:
        signed = await self._validators.fetch_feed_summary(name, served.first, served.last)
        await self._check_vote(_Vote(name, signed), served)
        return _Vote(name, signed)

    async def _collect_votes(self, source_vote: _Vote) -> list[_Vote]:
        """Return f+1 votes for one summary of the served range, and report those for any other."""
        summary = source_vote.signed.summary
        votes = [source_vote]
        failures: list[NodeRequestError | Refused] = []
        remaining_validators = [name for name in self._cosigners if name != source_vote.validator]
        requests: dict[asyncio.Task[_Vote], str] = {}
        # Ask only as many validators as needed at first, and all the others if that falls short.
        request_count = max(1, self._newest_members.faults)
        try:
            while not (agreeing_votes := _find_agreeing_votes(votes, self._newest_members)):
                for name in remaining_validators[:request_count]:
                    requests[asyncio.create_task(self._fetch_vote(name, summary))] = name
                del remaining_validators[:request_count]
                if not requests:
                    raise _build_too_few_votes_error(summary, self._newest_members, failures)
                if remaining_validators:
                    done, _ = await asyncio.wait(requests, timeout=HEDGE_S)
                else:
                    done, _ = await asyncio.wait(requests, return_when=asyncio.FIRST_COMPLETED)
                for request in done:
                    try:
                        votes.append(request.result())
                    except (NodeRequestError, Refused) as error:
                        failures.append(error)
                    del requests[request]
                request_count = len(remaining_validators)
        finally:
            for request in requests:
                request.cancel()
            await asyncio.gather(*requests, return_exceptions=True)
        signers = {vote.validator for vote in agreeing_votes}
        # Ask the validators that agreed first next time.
        self._cosigners.sort(key=lambda name: name not in signers)
        await self._report_conflicting_votes(votes, agreeing_votes)
        return agreeing_votes

    async def _report_conflicting_votes(
        self, votes: Iterable[_Vote], agreeing: Sequence[_Vote]
    ) -> None:
        summary = agreeing[0].signed.summary
        for vote in votes:
            if vote.signed.summary != summary:
                reason = (
                    f"validator {vote.signed.cosignature.signer} signed other entries for blocks "
                    f"{summary.first} to {summary.last} than {len(agreeing)} other validators"
                )
                evidence = tuple(other.signed for other in (vote, *agreeing))
                await self._report_faulty_validator(
                    FeedFault(vote.validator, summary.first, reason, evidence)
                )


def _find_agreeing_votes(votes: Iterable[_Vote], members: MemberSet) -> list[_Vote]:
    """Return the votes of more than f current validators for one summary, or an empty list."""
    votes_by_summary: defaultdict[FeedSummary, dict[int, _Vote]] = defaultdict(dict)
    for vote in votes:
        if vote.signed.cosignature.epoch == members.epoch:
            votes_by_summary[vote.signed.summary][vote.signed.cosignature.signer] = vote
    for votes_by_signer in votes_by_summary.values():
        if len(votes_by_signer) > members.faults:
            return list(votes_by_signer.values())
    return []


def _build_too_few_votes_error(
    summary: FeedSummary, members: MemberSet, failures: Sequence[NodeRequestError | Refused]
) -> NodeRequestError | HistoryUnavailable:
    """Build the error for a block range that too few validators have signed."""
    required_signatures = members.faults + 1
    pruned_count = sum(isinstance(failure, Refused) for failure in failures)
    if pruned_count and pruned_count >= min(len(failures), required_signatures):
        return HistoryUnavailable(
            f"block {summary.first} of the feed needs the signatures of {required_signatures} "
            "validators, but too many have pruned it"
        )
    return NodeRequestError(
        f"fewer than {required_signatures} validators signed blocks {summary.first} to "
        f"{summary.last} of the feed: {'; '.join(map(str, failures))}"
    )
