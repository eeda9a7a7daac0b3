"""Stores evidence that a validator signed two conflicting messages (equivocation) on disk.

One record is kept per epoch, signer, message kind, view and height, and the total is limited. New
records never displace old ones.
"""

from dataclasses import dataclass, field

from tallystick.network.proofs.equivocation import EVIDENCE, Evidence
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.ledger import schema
from tallystick.node.core.ports import Store

PER_MEMBER_MAX = 16
"""Maximum number of records per validator and epoch. One is proof and a few show that it was no
accident; more would only fill the disk.
"""

MEMBERS_MAX = 1_024
"""Maximum number of (validator, epoch) pairs with records. At 1 kB per record, this totals 16
MB.
"""


@dataclass(slots=True)
class EvidenceStore:
    store: Store
    _counts: dict[tuple[int, int], int] = field(init=False)
    """Number of records per (signer, epoch)."""

    def __post_init__(self) -> None:
        self._counts = {}
        for evidence in load_evidence(self.store):
            self._increment_count(evidence)

    def add(self, encoded: bytes, step: Step) -> None:
        """Store evidence with this step's write batch, unless it is a duplicate or a limit has been
        reached. The engine has already verified `encoded`.
        """
        evidence = EVIDENCE.decode(encoded)
        key = _evidence_key(evidence)
        signer_epoch = (evidence.signer, evidence.epoch)
        is_full = self._counts.get(signer_epoch, 0) >= PER_MEMBER_MAX
        if signer_epoch not in self._counts and len(self._counts) >= MEMBERS_MAX:
            is_full = True
        if is_full or key in step.pairs or self.store.get(key) is not None:
            return
        step.pairs[key] = encoded
        self._increment_count(evidence)

    def _increment_count(self, evidence: Evidence) -> None:
        signer_epoch = evidence.signer, evidence.epoch
        self._counts[signer_epoch] = self._counts.get(signer_epoch, 0) + 1


def load_evidence(store: Store) -> list[Evidence]:
    """Return all stored evidence, sorted by epoch, signer and position."""
    return [EVIDENCE.decode(value) for _, value in store.scan(schema.EVIDENCE)]


def _evidence_key(evidence: Evidence) -> bytes:
    """Return the database key of an evidence record: table, epoch, signer, kind, view and
    height.
    """
    position = evidence.view.to_bytes(8, "big") + evidence.height.to_bytes(8, "big")
    signer = evidence.signer.to_bytes(2, "big") + bytes([evidence.kind])
    return schema.EVIDENCE + evidence.epoch.to_bytes(8, "big") + signer + position
