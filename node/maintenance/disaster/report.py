"""A survivor's signed statement that it has frozen, and of what it knew at that moment.

`freeze` creates reports, and `report_checks` verifies them.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.consensus.accountability.double_sign_guard import GENERATION_MAX
from tallystick.consensus.raft.state import EngineRecord as RaftRecord
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.transactions import SignatureBytes
from tallystick.node.core.ledger.block_data import BlockData
from tallystick.node.core.messages import Raw
from tallystick.node.core.ports import VoteSigner

REPORT_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum size of a report, far above that of a pipeline of full blocks."""

_DOMAIN: Final = b"tallystick/recovery-report"
_CONTENT = Tag(_DOMAIN)


class PendingBlock(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A block that the validator voted for and that is not final in its ledger."""

    data: BlockData
    bodies: tuple[Raw, ...]
    """Those of the block's transactions that the validator has stored."""


class Report(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The consensus state of a validator that will never again sign below `generation`."""

    chain: U64
    lane: U64
    generation: Annotated[int, Meta(ge=1, le=GENERATION_MAX)]
    signer: Annotated[NodeId, Meta(ge=0, lt=2**16)]
    epochs: tuple[EpochStep, ...]
    """Every change of the validator set since genesis."""
    final: Certificate | None
    """The certificate of the last final block, or None if the ledger has no blocks."""
    high: Certificate | None
    """PBFT: the highest prepared or commit certificate in the engine's record."""
    log: RaftRecord | None
    """Raft: the engine's record."""
    blocks: tuple[PendingBlock, ...]
    next_members: tuple[EpochMembers, ...]
    """The validator sets that would follow those of `blocks` that close the epoch."""

    @property
    def epoch(self) -> Epoch:
        """The epoch of the validator's next block."""
        return Epoch(len(self.epochs))


class SignedReport(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    report: Report
    signature: SignatureBytes


REPORT = Codec(Report, bytes_max=REPORT_BYTES_MAX)
SIGNED_REPORT = Codec(SignedReport, bytes_max=REPORT_BYTES_MAX)


def build_report_message(report: Report) -> bytes:
    """Return the bytes that a vote key signs for a report. No consensus message has this prefix."""
    return _DOMAIN + b"\0" + _CONTENT.hash(REPORT.encode(report))


def sign_report(report: Report, signer: VoteSigner) -> SignedReport:
    """Sign a report with the validator's vote key."""
    return SignedReport(report, signer.sign(build_report_message(report)))
