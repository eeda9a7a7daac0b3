"""Verifies block ranges received from nodes against the quorum certificates of their epoch.

A range is accepted or rejected as a whole. Block hashes chain each header to the certified one, and
the Merkle roots in the header and result cover the transactions and outcomes. Every stored byte is
therefore authenticated, and receipts built from it verify. Blocks are not executed, because the
validators have signed the results. Fetching and storing blocks are in other modules.
"""

from collections.abc import Callable, Sequence

from tallystick.network.proofs.aml_findings import commitments_to
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange, RangeBlock
from tallystick.network.proofs.merkle import Peaks, leaf_hash, merkle_root
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.proofs.receipts import OUTCOME, Cause, EpochStep, Outcome2
from tallystick.network.wire.blocks import NO_CHANGE, VERSION, Header, compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import Link
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.services.database.blocks.certified_block import VerifiedRange, blocks_from_range


class WrongNetwork(Refused):
    """A node returned blocks from a different network."""

    def __init__(self, chain: int, expected_chain: int) -> None:
        super().__init__(
            RejectReason.BAD_PROOF,
            f"the node's blocks are from another network (chain {chain}) than the genesis file "
            f"(chain {expected_chain})",
        )


class DivergentHistory(Refused):
    """A block does not extend the last indexed block: the node is faulty, or the ledger has
    forked.
    """

    def __init__(self, height: int) -> None:
        super().__init__(
            RejectReason.BAD_PROOF,
            f"the node's block {height} does not extend the last indexed block",
        )


class MissingFindings(Exception):
    """A valid block lacks the AML findings that its outcomes commit to. An honest node can lose
    them in a repair.
    """


class BlockRangeVerifier:
    """Verifies consecutive block ranges, tracking the last verified block and the validator set."""

    def __init__(
        self,
        genesis: Genesis,
        height: int,
        link: bytes,
        steps: Sequence[EpochStep] = (),
        verify: Verify = verify_vote,
    ) -> None:
        """Start from a verified block. `steps` are the validator set changes up to that block.

        Raises `Refused` if they do not follow from the genesis document.
        """
        self.height = height
        self.link = Link(link)
        self.epoch = len(steps)
        self._lane = genesis.lane
        self._chain = chain_of(genesis_hash(genesis))
        self._epochs = Epochs(genesis, verify)
        for step in steps:
            self._epochs.apply_epoch_step(step)

    def verify_next_range(self, data: bytes, *, needs_findings: bool = False) -> VerifiedRange:
        """Verify an encoded block range that follows the last verified block, and advance to its
        end.

        Raises `Refused` if it is invalid, and with `needs_findings` also `MissingFindings`. The
        state is then unchanged.
        """
        block_range = BLOCK_RUN.decode(data)
        links, step = self.check_headers(block_range)
        for block in block_range.blocks:
            _check_block_contents(block)
        if needs_findings and any(map(_lacks_findings, block_range.blocks)):
            raise MissingFindings(f"the blocks after block {self.height} lack their AML findings")
        verified_range = VerifiedRange(data, blocks_from_range(block_range, links), step)
        self.advance(verified_range)
        return verified_range

    def check_headers(self, block_range: BlockRange) -> tuple[list[Link], EpochStep | None]:
        """Verify everything about the next range except its blocks' contents, without advancing.

        Returns the block hashes, and the validator set change if the range ends its epoch.
        """
        links = self._verify_continuity(block_range)
        self._check_certificate(block_range, links[-1])
        _check_ancestry_proof(block_range, links)
        return links, self._extract_validator_set_change(block_range)

    def advance(self, block_range: VerifiedRange) -> None:
        """Move to the end of the next range. Raises `Refused` if its validator set is invalid."""
        if block_range.epoch_step is not None:
            self._epochs.apply_epoch_step(block_range.epoch_step)
            self.epoch += 1
        last_block = block_range.blocks[-1]
        self.height, self.link = last_block.header.height, last_block.link

    def is_conflicting_range(
        self, data: bytes, decode: Callable[[bytes], BlockRange] = BLOCK_RUN.decode
    ) -> bool:
        """Return whether a range proves that a different block was certified at the last verified
        height.
        """
        try:
            block_range = decode(data)
            header = block_range.blocks[0].header
            block_hashes = self._verify_chain(header.parent_link, self.height, block_range)
            self._check_certificate(block_range, block_hashes[-1])
        except Refused:
            return False
        return block_hashes[0] != self.link

    def _verify_continuity(self, block_range: BlockRange) -> list[Link]:
        """Check that a block range directly follows the last verified block and belongs to the
        current epoch. Return its block hashes.
        """
        first_header = block_range.blocks[0].header
        self._check_network(first_header)
        if first_header.height == self.height + 1 and first_header.parent_link != self.link:
            raise DivergentHistory(first_header.height)
        block_hashes = self._verify_chain(self.link, self.height + 1, block_range)
        if first_header.epoch != self.epoch:
            raise _bad_proof_error(
                f"block {first_header.height} is from epoch {first_header.epoch}, "
                f"expected epoch {self.epoch}"
            )
        return block_hashes

    def _verify_chain(
        self, parent_hash: bytes, first_height: int, block_range: BlockRange
    ) -> list[Link]:
        """Check that the blocks are consecutive, are linked by their parent hashes and all belong
        to one epoch. Return their block hashes.

        The first block must have height `first_height` and the parent hash `parent_hash`.
        """
        epoch = block_range.blocks[0].header.epoch
        block_hashes: list[Link] = []
        for height, block in enumerate(block_range.blocks, first_height):
            header = block.header
            self._check_network(header)
            if header.height != height:
                raise _bad_proof_error(f"expected block {height}, got block {header.height}")
            if header.parent_link != parent_hash:
                raise _bad_proof_error(f"block {height} does not extend the previous block")
            if header.epoch != epoch:
                raise _bad_proof_error(
                    f"block {height} is from a different epoch than the rest of the range"
                )
            block_hash = compute_link(header, block.result)
            block_hashes.append(block_hash)
            parent_hash = block_hash
        return block_hashes

    def _check_network(self, header: Header) -> None:
        if header.chain != self._chain:
            raise WrongNetwork(header.chain, self._chain)
        if (header.version, header.lane) != (VERSION, self._lane):
            description = f"version {header.version} and lane {header.lane}"
            raise _bad_proof_error(f"block {header.height} has unsupported {description}")

    def _check_certificate(self, block_range: BlockRange, block_hash: Link) -> None:
        """Check that a quorum of the epoch's validators voted to commit the last block of the
        range.
        """
        certificate = block_range.certificate
        header = block_range.blocks[-1].header
        certified_fields = (
            certificate.epoch,
            certificate.height,
            certificate.link,
            certificate.parent_link,
        )
        expected_fields = (header.epoch, header.height, block_hash, header.parent_link)
        if certified_fields != expected_fields or not certificate.commits:
            raise _bad_proof_error(f"the quorum certificate does not commit block {header.height}")
        self._epochs.verify_certificate(certificate)

    def _extract_validator_set_change(self, block_range: BlockRange) -> EpochStep | None:
        """Return the validator set change if the range ends its epoch, and otherwise None."""
        *earlier_blocks, last_block = block_range.blocks
        if any(block.result.next_epoch != NO_CHANGE for block in earlier_blocks):
            raise _bad_proof_error(
                "the node sent a range of blocks that continues past a validator set change; a "
                "range must stay within one epoch"
            )
        ends_epoch = last_block.result.next_epoch != NO_CHANGE
        has_next_validators = block_range.opens is not None
        if has_next_validators != ends_epoch:
            raise _bad_proof_error(
                f"block {last_block.header.height}: the next validator set is missing or unexpected"
            )
        if block_range.opens is None:
            return None
        return EpochStep(
            last_block.header, last_block.result, block_range.certificate, block_range.opens
        )


def _check_ancestry_proof(block_range: BlockRange, block_hashes: Sequence[Link]) -> None:
    """Check the data that proves a range's earlier blocks to be ancestors of its last block.

    Each header contains the root of a Merkle tree of all earlier block hashes. The subtree roots
    (peaks) sent with the range must produce the first header's root. Extended with the range's
    block hashes, they must produce the last header's root.
    """
    if len(block_hashes) == 1:
        if block_range.peaks:
            raise _bad_proof_error(
                "the node's response contains an unexpected history proof: Merkle subtree "
                "roots are allowed only in a response with several blocks, but this one has a "
                "single block"
            )
        return
    first_header, last_header = block_range.blocks[0].header, block_range.blocks[-1].header
    # The history has one 32-byte subtree root for each set bit of its length.
    if len(block_range.peaks) != 32 * first_header.height.bit_count():
        raise _bad_proof_error(
            "the node sent the wrong number of Merkle subtree roots for the history before block "
            f"{first_header.height}"
        )
    history = Peaks(first_header.height, block_range.peaks)
    initial_root = history.root()
    history.extend([leaf_hash(block_hash) for block_hash in block_hashes[:-1]])
    if (initial_root, history.root()) != (first_header.history_root, last_header.history_root):
        raise _bad_proof_error(
            f"the hashes that the node sent for the history before block {first_header.height} "
            "do not match the history roots in the block headers"
        )


def _check_block_contents(block: RangeBlock) -> None:
    """Check a block's transactions, their outcomes and their AML findings against the Merkle roots
    in its header and execution result.
    """
    height = block.header.height
    if merkle_root(leaf_hashes(block.bodies)) != block.header.tx_root:
        raise _bad_proof_error(
            f"the transactions of block {height} do not match its transaction root"
        )
    if merkle_root(leaf_hashes(block.outcomes)) != block.result.receipts_root:
        raise _bad_proof_error(
            f"the transaction outcomes of block {height} do not match its receipts root"
        )
    # Outcomes beyond the block's own transactions belong to earlier payments that ended in this
    # block, so they must have a different cause.
    deferred_causes = [
        OUTCOME.decode_trusted(leaf).cause for leaf in block.outcomes[len(block.bodies) :]
    ]
    if len(block.bodies) > len(block.outcomes) or Cause.TRANSACTION in deferred_causes:
        raise _bad_proof_error(f"block {height} does not have exactly one outcome per transaction")
    if block.findings and _expected_findings_hashes(block) != commitments_to(block.findings):
        raise _bad_proof_error(
            f"the anti-money-laundering findings of block {height} do not match the "
            "commitments in its outcomes (the hashes recorded in the block's transaction "
            "results)"
        )


def _lacks_findings(block: RangeBlock) -> bool:
    return not block.findings and any(
        findings_hash != _EMPTY_FINDINGS_COMMITMENT
        for findings_hash in _expected_findings_hashes(block)
    )


def _expected_findings_hashes(block: RangeBlock) -> list[bytes]:
    """Return the expected hash of each transaction's AML findings, as recorded in the transaction's
    outcome.
    """
    outcomes = map(OUTCOME.decode_trusted, block.outcomes[: len(block.bodies)])
    hashes = [
        outcome.findings_hash if isinstance(outcome, Outcome2) else b"" for outcome in outcomes
    ]
    return [findings_hash or _EMPTY_FINDINGS_COMMITMENT for findings_hash in hashes]


(_EMPTY_FINDINGS_COMMITMENT,) = commitments_to([b""])
"""The commitment to empty findings, for a transaction on which no rule ran."""


def _bad_proof_error(message: str) -> Refused:
    return Refused(RejectReason.BAD_PROOF, message)
