"""Verifies a stream of blocks, and releases each one once a quorum certificate covers it.

A stored block may carry the certificate of a later block, so a few blocks are held back. The
verifier needs no state and executes nothing.
"""

from tallystick.network.proofs.merkle import root_of
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import NO_CHANGE, link_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.prune.archive_check import ABOVE_MAX
from tallystick.node.maintenance.replay.problems import Kind, Problem, ProblemFound
from tallystick.node.maintenance.verify.validator_sets import Epochs


class CertifiedChain:
    """Verifies the blocks that follow a trusted one.

    After the last block of an epoch is released, the caller must add the next validator set to
    `epochs` before adding another block.
    """

    def __init__(self, epochs: Epochs, height: int, link: bytes) -> None:
        """Start after the block with this height and hash."""
        self._epochs, self._height, self._link = epochs, height, link
        self._held: list[tuple[str, BlockRecord]] = []
        self._verified: Certificate | None = None

    def add(self, source: str, record: BlockRecord) -> list[tuple[str, BlockRecord]]:
        """Verify the next block, and return the blocks that are now certified with their sources.

        Raises `ProblemFound` if the block, its contents or its certificate are not authentic.
        """
        header, height = record.header, self._height + 1
        link, certificate = link_of(header, record.result), record.certificate
        if header.height != height:
            raise _bad_block(height, f"is replaced by block {header.height}", source)
        self._check_certificate(height, source, record)
        is_certified = certificate.height == height
        if is_certified and certificate.link != link:
            raise _bad_block(height, "is not the block that its certificate is for", source)
        if header.parent_link != self._link:
            if self._held and is_certified:
                what = f"is not the parent of the certified block {height}"
                raise _bad_block(height - 1, what, self._held[-1][0])
            raise _bad_block(height, f"does not follow the stored block {height - 1}", source)
        if root_of(body_ids(list(record.bodies))) != header.tx_root:
            raise _bad_block(height, "has transactions that do not match its header", source)
        if root_of(leaf_hashes(list(record.outcomes))) != record.result.receipts_root:
            raise _bad_block(height, "has outcomes that do not match its receipts root", source)
        self._height, self._link = height, link
        self._held.append((source, record))
        due = [each.certificate for _, each in self._held if each.certificate.height == height]
        if any(each.link != link for each in due):
            raise _bad_block(height, "is not the block that its certificate is for", source)
        if not due:
            return []
        released, self._held = self._held, []
        return released

    def _check_certificate(self, height: int, source: str, record: BlockRecord) -> None:
        certificate, fault = record.certificate, None
        ahead_max = ABOVE_MAX if record.result.next_epoch == NO_CHANGE else 0
        if not certificate.commits:
            fault = "it has prepare votes instead of commit votes"
        elif not height <= certificate.height <= height + ahead_max:
            fault = f"it is for block {certificate.height}"
        elif certificate.epoch != record.header.epoch:
            fault = f"it is for epoch {certificate.epoch}, not {record.header.epoch}"
        elif certificate != self._verified:
            try:
                self._epochs.check(certificate)
            except Refused as refused:
                fault = refused.detail
        if fault is not None:
            what = f"block {height} has an invalid certificate: {fault}"
            raise ProblemFound(Problem(Kind.BAD_CERTIFICATE, height, what, source))
        self._verified = certificate


def _bad_block(height: int, what: str, source: str) -> ProblemFound:
    return ProblemFound(Problem(Kind.BAD_BLOCK, height, f"block {height} {what}", source))
