"""Believes of a node's answer what a quorum of the epoch's members has signed, and refuses the rest.

A run is taken whole or not at all. Headers hang together by their links up to the one that the certificate is over, transactions and outcomes
by the roots in header and result. So every byte that the books keep is covered, and receipts made of them verify. Nothing is executed:
the members have, and signed what came out. Not here: where runs come from (`node_selection`), how they are kept (`services.books.block_store`).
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
from tallystick.services.books.certified_block import CheckedRun, blocks_of


class AnotherNetwork(Refused):
    """A node gave blocks of another network."""

    def __init__(self, chain: int, ours: int) -> None:
        super().__init__(
            RejectReason.BAD_PROOF,
            f"its blocks are of another network (chain {chain}) than the genesis file (chain {ours})",
        )


class AnotherHistory(Refused):
    """A block that does not stand on our last one: a lie, or the members have certified two."""

    def __init__(self, height: int) -> None:
        super().__init__(
            RejectReason.BAD_PROOF, f"its block {height} does not stand on the books' last block"
        )


class Checker:
    """Knows the last block that was believed, and who votes on the next one."""

    def __init__(
        self,
        genesis: Genesis,
        height: int,
        link: bytes,
        steps: Sequence[EpochStep] = (),
        verify: Verify = verify_vote,
    ) -> None:
        """`steps`: the changes of members up to that block. `Refused` if they do not follow from genesis."""
        self.height, self.link = height, Link(link)
        self.epoch = len(steps)
        self._lane = genesis.lane
        self._chain = chain_of(genesis_hash(genesis))
        self._epochs = Epochs(genesis, verify)
        for step in steps:
            self._epochs.follow(step)

    def take(self, data: bytes) -> CheckedRun:
        """The run above our last block, which moves on to its end. `Refused` says what does not hold; then nothing has changed."""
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
        return CheckedRun(data, blocks_of(run, links), step)

    def contradicts(self, data: bytes) -> bool:
        """Whether a run that begins at our last height proves that the members have certified another block there."""
        try:
            run = BLOCK_RUN.decode(data)
            header = run.blocks[0].header
            links = self._standing_on(header.parent_link, self.height, run)
            self._check_certificate(run, links[-1])
        except Refused:
            return False
        return links[0] != self.link

    def _chained(self, run: BlockRun) -> list[Link]:
        """The links of blocks that stand on each other, and the first on our last one, all of our epoch."""
        first = run.blocks[0].header
        self._check_network(first)
        if first.height == self.height + 1 and first.parent_link != self.link:
            raise AnotherHistory(first.height)
        links = self._standing_on(self.link, self.height + 1, run)
        if first.epoch != self.epoch:
            raise _false(f"block {first.height} is of epoch {first.epoch}, not {self.epoch}")
        return links

    def _standing_on(self, link: bytes, first: int, run: BlockRun) -> list[Link]:
        """The links of a chain of one epoch that begins at height `first` on `link`."""
        epoch = run.blocks[0].header.epoch
        links: list[Link] = []
        for height, block in enumerate(run.blocks, first):
            header = block.header
            self._check_network(header)
            if header.height != height:
                raise _false(f"block {header.height} stands in the place of block {height}")
            if header.parent_link != link:
                raise _false(f"block {height} does not stand on the one below")
            if header.epoch != epoch:
                raise _false(f"block {height} is of another epoch")
            link = link_of(header, block.result)
            links.append(link)
        return links

    def _check_network(self, header: Header) -> None:
        if header.chain != self._chain:
            raise AnotherNetwork(header.chain, self._chain)
        if (header.version, header.lane) != (VERSION, self._lane):
            said = f"version {header.version} and lane {header.lane}"
            raise _false(f"block {header.height} has {said}, which are not known here")

    def _check_certificate(self, run: BlockRun, link: Link) -> None:
        """A quorum of the epoch voted to commit exactly the last block."""
        certificate, header = run.certificate, run.blocks[-1].header
        named = (certificate.epoch, certificate.height, certificate.link, certificate.parent_link)
        wanted = (header.epoch, header.height, link, header.parent_link)
        if named != wanted or not certificate.commits:
            raise _false(f"the certificate is not of block {header.height}")
        self._epochs.check(certificate)

    def _step(self, run: BlockRun) -> EpochStep | None:
        """What opens the next epoch, if the run closes its own."""
        *others, last = run.blocks
        if any(block.result.next_epoch != NO_CHANGE for block in others):
            raise _false("the run goes on after the end of an epoch")
        if (run.opens is None) != (last.result.next_epoch == NO_CHANGE):
            raise _false(f"who votes after block {last.header.height} is not said")
        if run.opens is None:
            return None
        return EpochStep(last.header, last.result, run.certificate, run.opens)


def _check_history(run: BlockRun, links: Sequence[Link]) -> None:
    """The peaks and the links after them are the history that the first and the last block name."""
    if len(links) == 1:
        if run.peaks:
            raise _false("a single block needs no history")
        return
    first, last = run.blocks[0].header, run.blocks[-1].header
    if len(run.peaks) != 32 * first.height.bit_count():
        raise _false(f"the history below block {first.height} is of another length")
    history = Peaks(first.height, run.peaks)
    below = history.root()
    history.extend([leaf_hash(link) for link in links[:-1]])
    if (below, history.root()) != (first.history_root, last.history_root):
        raise _false(f"the history below block {first.height} is another")


def _check_contents(block: RunBlock) -> None:
    """Transactions and outcomes are those of header and result."""
    height = block.header.height
    if root_of(leaf_hashes(block.bodies)) != block.header.tx_root:
        raise _false(f"the transactions of block {height} do not give its root")
    if root_of(leaf_hashes(block.outcomes)) != block.result.receipts_root:
        raise _false(f"the outcomes of block {height} do not give its root")
    # Behind those of its transactions stand the outcomes of earlier payments that ended in this block, each with another cause.
    later = [OUTCOME.decode_own(leaf).cause for leaf in block.outcomes[len(block.bodies) :]]
    if len(block.bodies) > len(block.outcomes) or Cause.TRANSACTION in later:
        raise _false(f"block {height} has not one outcome for each transaction")
    if block.findings and _committed(block) != commitments_to(block.findings):
        raise _false(f"the findings of block {height} are not those that its outcomes commit to")


def _committed(block: RunBlock) -> list[bytes]:
    """What the findings that a block comes with have to hash to."""
    outcomes = map(OUTCOME.decode_own, block.outcomes[: len(block.bodies)])
    hashes = [each.findings_hash if isinstance(each, Outcome2) else b"" for each in outcomes]
    return [each or _NOTHING for each in hashes]


(_NOTHING,) = commitments_to([b""])
"""Where no rule ran, no findings are kept."""


def _false(what: str) -> Refused:
    return Refused(RejectReason.BAD_PROOF, what)
