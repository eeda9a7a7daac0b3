"""Wire format of a bank's feed: consecutive final blocks with only the outcomes that it may see.

Merkle hashes authenticate each outcome against its block, and a quorum certificate authenticates
the blocks. That no outcome is missing is a statement that f+1 validators sign
(`tallystick.network.proofs.cosignatures`). `tallystick.network.proofs.audience` selects the
outcomes.
"""

from bisect import bisect_left
from collections.abc import Sequence
from hashlib import sha256
from itertools import pairwise
from struct import Struct as Layout
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Struct

from tallystick.network.proofs.aml_findings import commitments_to
from tallystick.network.proofs.block_range import RANGE_BYTES_MAX, BlockRange, RangeBlock
from tallystick.network.proofs.cosignatures import Cosignature, Cosignatures
from tallystick.network.proofs.incoming_findings import CreditFindings
from tallystick.network.proofs.pruned_tree import PrunedTree, count_gaps
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import OUTCOME, Outcome2
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64, Hash, Header, Result, compute_link
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.transactions.banks import BankId
from tallystick.network.wire.transactions.codec import body_id

FEED_VERSION: Final = 1
"""Identifies the page format and the audience rules."""

ANNOUNCED_SERIALS: Final = 256
"""The step in which banks learn each other's account counts, and so each other's account ids."""

PAGE_BLOCKS_MAX: Final = 1_024
"""The most blocks that one page, and so one signature, may cover."""

_STATEMENT: Final = Layout(">16sQHHIQQ32s32s")
_encode: Final = msgspec.msgpack.Encoder().encode

_Size = Annotated[int, Meta(ge=0, le=2**20)]


class Announcement(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """Notice that a bank's accounts may now have any serial number below `serial_end`."""

    bank: BankId
    serial_end: U64


class FeedRow(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """One outcome in a feed."""

    transaction: Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
    """For a pending payment that ended, the bytes that an earlier block ordered."""
    outcome: bytes
    findings: bytes
    """The encoded `ShownFindings`, or empty unless the bank hosts the sender."""


class FeedBlock(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One final block as a bank receives it."""

    header: Header
    result: Result
    sizes: tuple[_Size, _Size]
    """The whole block's numbers of transactions and outcomes, or zeros if there are no entries."""
    entries: tuple[U64, ...]
    """In ascending order, twice the index of each outcome, plus 1 if the bank hosts its sender."""
    incoming: tuple[CreditFindings, ...]
    """The findings on payments to the bank's accounts."""
    announced: tuple[Announcement, ...]
    rows: tuple[FeedRow, ...] = ()
    """One row per entry."""
    gaps: tuple[bytes, bytes] = (b"", b"")
    """The `gap_roots` that replace the other transactions and the other outcomes."""

    @property
    def indexes(self) -> tuple[int, ...]:
        """The index of each entry's outcome in the whole block."""
        return tuple([entry >> 1 for entry in self.entries])

    def find_transaction(self, index: int) -> bytes:
        """Return the transaction of the outcome at `index`, which must be one of the entries."""
        return self.rows[bisect_left(self.entries, 2 * index)].transaction

    def to_padded_block(self) -> RangeBlock:
        """Return the block with empty bytes in place of everything that the bank may not see."""
        transaction_count, outcome_count = self.sizes
        bodies, outcomes = [b""] * transaction_count, [b""] * outcome_count
        findings = [b""] * transaction_count if any(row.findings for row in self.rows) else []
        for index, row in zip(self.indexes, self.rows, strict=True):
            outcomes[index] = row.outcome
            if index < transaction_count:
                bodies[index] = row.transaction
                if row.findings:
                    findings[index] = row.findings
        return RangeBlock(self.header, self.result, tuple(bodies), tuple(outcomes), tuple(findings))


class FeedPage(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Consecutive blocks of one bank's feed. The other fields are as in a `BlockRange`."""

    version: Literal[1]
    bank: BankId
    blocks: Annotated[tuple[FeedBlock, ...], Meta(min_length=1, max_length=PAGE_BLOCKS_MAX)]
    certificate: Certificate
    peaks: Annotated[bytes, Meta(max_length=32 * 64)]
    opens: EpochMembers | None
    cosignatures: Cosignatures = ()
    """The serving validator's signature of the page's `FeedSummary`. A stored page has f+1."""

    def to_padded_range(self) -> BlockRange:
        """Return the page as a block range with empty bytes in place of other banks' data."""
        blocks = tuple([block.to_padded_block() for block in self.blocks])
        return BlockRange(1, blocks, self.certificate, self.peaks, self.opens)

    def to_header_range(self) -> BlockRange:
        """Return the page as a block range without any contents. The page may be unverified."""
        blocks = tuple(
            [RangeBlock(block.header, block.result, (), (), ()) for block in self.blocks]
        )
        return BlockRange(1, blocks, self.certificate, self.peaks, self.opens)


class FeedSummary(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What validators sign about a range of a bank's feed."""

    bank: BankId
    first: U64
    last: U64
    last_link: Hash
    digest: Hash
    """SHA-256 of every block's sizes, entries, incoming findings and announcements."""

    def build_statement(self, chain: int, lane: int) -> bytes:
        """Return the bytes to sign."""
        fields = self.bank, self.first, self.last, self.last_link, self.digest
        return _STATEMENT.pack(b"tallystick/feed\0", chain, lane, FEED_VERSION, *fields)


class SignedFeedSummary(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One validator's signed summary. Two that differ for one range prove a faulty signer."""

    summary: FeedSummary
    cosignature: Cosignature


FEED_PAGE: Final = Codec(FeedPage, bytes_max=RANGE_BYTES_MAX)
SIGNED_FEED_SUMMARY: Final = Codec(SignedFeedSummary, bytes_max=512)


def summarize_blocks(bank: int, blocks: Sequence[FeedBlock]) -> FeedSummary:
    """Return the summary of consecutive blocks. It does not depend on their rows or gaps."""
    outlines = [(block.sizes, block.entries, block.incoming, block.announced) for block in blocks]
    first_header, last_block = blocks[0].header, blocks[-1]
    last_link = compute_link(last_block.header, last_block.result)
    digest = sha256(_encode(outlines)).digest()
    return FeedSummary(bank, first_header.height, last_block.header.height, last_link, digest)


def check_feed_block(block: FeedBlock) -> None:
    """Raise `Refused` unless a block has exactly the rows of its entries, and they match its roots.

    The caller verifies the header, and the signatures that cover the entries and sizes.
    """
    height = block.header.height
    indexes = block.indexes
    transaction_count, outcome_count = block.sizes
    require_proof(
        len(block.rows) == len(indexes)
        and all(left < right for left, right in pairwise((*indexes, outcome_count)))
        and transaction_count <= outcome_count,
        f"the entries of block {height} are missing, out of order or outside the block",
    )
    require_proof(bool(indexes) or not outcome_count, f"block {height} has sizes but no entries")
    rows = dict(zip(indexes, block.rows, strict=True))
    bodies = {index: row.transaction for index, row in rows.items() if index < transaction_count}
    outcomes = {index: row.outcome for index, row in rows.items()}
    require_proof(
        _matches_root(transaction_count, bodies, block.gaps[0], block.header.tx_root)
        and _matches_root(outcome_count, outcomes, block.gaps[1], block.result.receipts_root),
        f"an entry of block {height} does not match the block's Merkle roots",
    )
    findings_hashes = commitments_to([row.findings for row in block.rows])
    for entry, row, findings_hash in zip(block.entries, block.rows, findings_hashes, strict=True):
        outcome = OUTCOME.decode_trusted(row.outcome)
        require_proof(
            outcome.body_id == body_id(row.transaction),
            f"outcome {outcome.index} of block {height} is about another transaction",
        )
        # With the true index, the Merkle proof also limits the sizes, which decide memory use.
        require_proof(
            outcome.index == entry >> 1,
            f"outcome {outcome.index} of block {height} is listed at another index",
        )
        hosts_sender = entry & 1
        expected_hash = outcome.findings_hash if hosts_sender and type(outcome) is Outcome2 else b""
        actual_hash = findings_hash if row.findings else b""
        require_proof(
            actual_hash == expected_hash,
            f"the findings of outcome {outcome.index} of block {height} are missing or altered",
        )


def _matches_root(size: int, leaves: dict[int, bytes], gap_roots: bytes, root: bytes) -> bool:
    if len(gap_roots) != 32 * count_gaps(size, list(leaves)):
        return False
    return not leaves or PrunedTree(size, leaves, gap_roots).root() == root
