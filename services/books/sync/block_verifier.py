"""Verifies block ranges received from nodes against the quorum certificates of their epoch.

A range is accepted or rejected as a whole. Block hashes chain each header to the certified one, and
the Merkle roots in the header and result cover the transactions and outcomes. Every stored byte is
therefore authenticated, and receipts built from it verify. Blocks are not executed, because the
validators have signed the results. Fetching and storing blocks are in other modules.
"""

from collections.abc import Sequence

from tallystick.network.proofs.aml_findings import commitments_to
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRun, RunBlock
from tallystick.network.proofs.merkle import Peaks, leaf_hash, root_of
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.proofs.receipts import OUTCOME, Cause, EpochStep, Outcome2
from tallystick.network.wire.blocks import NO_CHANGE, VERSION, Header, link_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import Link
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.services.books.certified_block import VerifiedRange, blocks_of


class WrongNetwork(Refused):
    """A node returned blocks from a different network."""

    def __init__(self, chain: int, ours: int) -> None:
        super().__init__(
            RejectReason.BAD_PROOF,
            f"the node's blocks are from another network (chain {chain}) than the genesis file "
            f"(chain {ours})",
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
        self.height, self.link = height, Link(link)
        self.epoch = len(steps)
        self._lane = genesis.lane
        self._chain = chain_of(genesis_hash(genesis))
        self._epochs = Epochs(genesis, verify)
        for step in steps:
            self._epochs.follow(step)

    def take(self, data: bytes) -> VerifiedRange:
        """Verify an encoded block range that follows the last verified block, and advance to its
        end.

        Raises `Refused` if it is invalid, in which case the state is unchanged.
        """
        run = BLOCK_RUN.decode(data)
        links = self._chained(run)
        self._check_certificate(run, links[-1])
        _check_history(run, links)
        for block in run.blocks:
            _check_contents(block)
        step = self._step(run)
        if step is not None:
            self._epochs.follow(step)
            self.epoch += 1
        self.height, self.link = run.blocks[-1].header.height, links[-1]
        return VerifiedRange(data, blocks_of(run, links), step)

    def contradicts(self, data: bytes) -> bool:
        """Return whether a range proves that a different block was certified at the last verified
        height.
        """
        try:
            run = BLOCK_RUN.decode(data)
            header = run.blocks[0].header
            links = self._verify_chain(header.parent_link, self.height, run)
            self._check_certificate(run, links[-1])
        except Refused:
            return False
        return links[0] != self.link

    def _chained(self, run: BlockRun) -> list[Link]:
        """Check that a block range directly follows the last verified block and belongs to the
        current epoch. Return its block hashes.
        """
        first = run.blocks[0].header
        self._check_network(first)
        if first.height == self.height + 1 and first.parent_link != self.link:
            raise DivergentHistory(first.height)
        links = self._verify_chain(self.link, self.height + 1, run)
        if first.epoch != self.epoch:
            raise _invalid(
                f"block {first.height} is from epoch {first.epoch}, expected epoch {self.epoch}"
            )
        return links

    def _verify_chain(self, link: bytes, first: int, run: BlockRun) -> list[Link]:
        """Check that the blocks are consecutive, are linked by their parent hashes and all belong
        to one epoch. Return their block hashes.

        The first block must have height `first` and the parent hash `link`.
        """
        epoch = run.blocks[0].header.epoch
        links: list[Link] = []
        for height, block in enumerate(run.blocks, first):
            header = block.header
            self._check_network(header)
            if header.height != height:
                raise _invalid(f"expected block {height}, got block {header.height}")
            if header.parent_link != link:
                raise _invalid(f"block {height} does not extend the previous block")
            if header.epoch != epoch:
                raise _invalid(
                    f"block {height} is from a different epoch than the rest of the range"
                )
            link = link_of(header, block.result)
            links.append(link)
        return links

    def _check_network(self, header: Header) -> None:
        if header.chain != self._chain:
            raise WrongNetwork(header.chain, self._chain)
        if (header.version, header.lane) != (VERSION, self._lane):
            said = f"version {header.version} and lane {header.lane}"
            raise _invalid(f"block {header.height} has unsupported {said}")

    def _check_certificate(self, run: BlockRun, link: Link) -> None:
        """Check that a quorum of the epoch's validators voted to commit the last block of the
        range.
        """
        certificate, header = run.certificate, run.blocks[-1].header
        named = (certificate.epoch, certificate.height, certificate.link, certificate.parent_link)
        wanted = (header.epoch, header.height, link, header.parent_link)
        if named != wanted or not certificate.commits:
            raise _invalid(f"the quorum certificate does not commit block {header.height}")
        self._epochs.check(certificate)

    def _step(self, run: BlockRun) -> EpochStep | None:
        """Return the validator set change if the range ends its epoch, and otherwise None."""
        *others, last = run.blocks
        if any(block.result.next_epoch != NO_CHANGE for block in others):
            raise _invalid(
                "the node sent a range of blocks that continues past a validator set change; a "
                "range must stay within one epoch"
            )
        if (run.opens is None) != (last.result.next_epoch == NO_CHANGE):
            raise _invalid(
                f"block {last.header.height}: the next validator set is missing or unexpected"
            )
        if run.opens is None:
            return None
        return EpochStep(last.header, last.result, run.certificate, run.opens)


def _check_history(run: BlockRun, links: Sequence[Link]) -> None:
    """Check the data that proves a range's earlier blocks to be ancestors of its last block.

    Each header contains the root of a Merkle tree of all earlier block hashes. The subtree roots
    (peaks) sent with the range must produce the first header's root. Extended with the range's
    block hashes, they must produce the last header's root.
    """
    if len(links) == 1:
        if run.peaks:
            raise _invalid(
                "the node's response contains an unexpected history proof: Merkle subtree "
                "roots are allowed only in a response with several blocks, but this one has a "
                "single block"
            )
        return
    first, last = run.blocks[0].header, run.blocks[-1].header
    if len(run.peaks) != 32 * first.height.bit_count():
        raise _invalid(
            "the node sent the wrong number of Merkle subtree roots for the history before block "
            f"{first.height}"
        )
    history = Peaks(first.height, run.peaks)
    below = history.root()
    history.extend([leaf_hash(link) for link in links[:-1]])
    if (below, history.root()) != (first.history_root, last.history_root):
        raise _invalid(
            f"the hashes that the node sent for the history before block {first.height} do not "
            "match the history roots in the block headers"
        )


def _check_contents(block: RunBlock) -> None:
    """Check a block's transactions, their outcomes and their AML findings against the Merkle roots
    in its header and execution result.
    """
    height = block.header.height
    if root_of(leaf_hashes(block.bodies)) != block.header.tx_root:
        raise _invalid(f"the transactions of block {height} do not match its transaction root")
    if root_of(leaf_hashes(block.outcomes)) != block.result.receipts_root:
        raise _invalid(f"the transaction outcomes of block {height} do not match its receipts root")
    # Outcomes beyond the block's own transactions belong to earlier payments that ended in this
    # block, so they must have a different cause.
    later = [OUTCOME.decode_own(leaf).cause for leaf in block.outcomes[len(block.bodies) :]]
    if len(block.bodies) > len(block.outcomes) or Cause.TRANSACTION in later:
        raise _invalid(f"block {height} does not have exactly one outcome per transaction")
    if block.findings and _committed(block) != commitments_to(block.findings):
        raise _invalid(
            f"the anti-money-laundering findings of block {height} do not match the "
            "commitments in its outcomes (the hashes recorded in the block's transaction "
            "results)"
        )


def _committed(block: RunBlock) -> list[bytes]:
    """Return the expected hash of each transaction's AML findings, as recorded in the transaction's
    outcome.
    """
    outcomes = map(OUTCOME.decode_own, block.outcomes[: len(block.bodies)])
    hashes = [each.findings_hash if isinstance(each, Outcome2) else b"" for each in outcomes]
    return [each or _NOTHING for each in hashes]


(_NOTHING,) = commitments_to([b""])
"""The commitment to empty findings, for a transaction on which no rule ran."""


def _invalid(what: str) -> Refused:
    return Refused(RejectReason.BAD_PROOF, what)
