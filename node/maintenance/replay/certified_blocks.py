"""Verifies a stream of blocks, and releases each one once a quorum certificate covers it.

A stored block may carry the certificate of a later block, so a few blocks are held back. The
verifier needs no state and executes nothing.
"""

from tallystick.network.proofs.merkle import merkle_root
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import NO_CHANGE, compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.prune.archive_check import CERTIFICATE_DISTANCE_MAX
from tallystick.node.maintenance.replay.problems import Problem, ProblemKind, ReplayError
from tallystick.node.maintenance.verify.validator_sets import Epochs


class CertifiedChain:
    """Verifies the blocks that follow a trusted one.

    After the last block of an epoch is released, the caller must add the next validator set to
    `epochs` before adding another block.
    """

    def __init__(self, epochs: Epochs, height: int, link: bytes) -> None:
        """Start after the block with this height and hash."""
        self._epochs, self._height, self._block_hash = epochs, height, link
        self._uncertified: list[tuple[str, BlockRecord]] = []
        self._last_verified_certificate: Certificate | None = None

    def add(self, source: str, record: BlockRecord) -> list[tuple[str, BlockRecord]]:
        """Verify the next block, and return the blocks that are now certified with their sources.

        Raises `ReplayError` if the block, its contents or its certificate are not authentic.
        """
        header = record.header
        height = self._height + 1
        block_hash = compute_link(header, record.result)
        certificate = record.certificate
        if header.height != height:
            raise _bad_block_error(height, f"is replaced by block {header.height}", source)
        self._check_certificate(height, source, record)
        is_certified = certificate.height == height
        if is_certified and certificate.link != block_hash:
            raise _bad_block_error(height, "is not the block that its certificate is for", source)
        if header.parent_link != self._block_hash:
            if self._uncertified and is_certified:
                message = f"is not the parent of the certified block {height}"
                parent_source, _ = self._uncertified[-1]
                raise _bad_block_error(height - 1, message, parent_source)
            raise _bad_block_error(height, f"does not follow the stored block {height - 1}", source)
        if merkle_root(body_ids(list(record.bodies))) != header.tx_root:
            raise _bad_block_error(height, "has transactions that do not match its header", source)
        if merkle_root(leaf_hashes(list(record.outcomes))) != record.result.receipts_root:
            raise _bad_block_error(
                height, "has outcomes that do not match its receipts root", source
            )

        self._height = height
        self._block_hash = block_hash
        self._uncertified.append((source, record))
        covering_certificates = [
            pending_record.certificate
            for _, pending_record in self._uncertified
            if pending_record.certificate.height == height
        ]
        if any(candidate.link != block_hash for candidate in covering_certificates):
            raise _bad_block_error(height, "is not the block that its certificate is for", source)
        if not covering_certificates:
            return []
        certified_blocks, self._uncertified = self._uncertified, []
        return certified_blocks

    def _check_certificate(self, height: int, source: str, record: BlockRecord) -> None:
        certificate = record.certificate
        reason = None
        max_distance = CERTIFICATE_DISTANCE_MAX if record.result.next_epoch == NO_CHANGE else 0
        if not certificate.commits:
            reason = "it has prepare votes instead of commit votes"
        elif not height <= certificate.height <= height + max_distance:
            reason = f"it is for block {certificate.height}"
        elif certificate.epoch != record.header.epoch:
            reason = f"it is for epoch {certificate.epoch}, not {record.header.epoch}"
        elif certificate != self._last_verified_certificate:
            try:
                self._epochs.verify_certificate(certificate)
            except Refused as error:
                reason = error.detail
        if reason is not None:
            message = f"block {height} has an invalid certificate: {reason}"
            raise ReplayError(Problem(ProblemKind.BAD_CERTIFICATE, height, message, source))
        self._last_verified_certificate = certificate


def _bad_block_error(height: int, detail: str, source: str) -> ReplayError:
    return ReplayError(Problem(ProblemKind.BAD_BLOCK, height, f"block {height} {detail}", source))
