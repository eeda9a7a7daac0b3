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
        for evidence in stored_evidence(self.store):
            self._count(evidence)

    def keep(self, encoded: bytes, step: Step) -> None:
        """Store evidence with this step's write batch, unless it is a duplicate or a limit has been
        reached. The engine has already verified `encoded`.
        """
        evidence = EVIDENCE.decode(encoded)
        key, who = _key(evidence), (evidence.signer, evidence.epoch)
        full = self._counts.get(who, 0) >= PER_MEMBER_MAX
        if who not in self._counts and len(self._counts) >= MEMBERS_MAX:
            full = True
        if full or key in step.pairs or self.store.get(key) is not None:
            return
        step.pairs[key] = encoded
        self._count(evidence)

    def _count(self, evidence: Evidence) -> None:
        who = evidence.signer, evidence.epoch
        self._counts[who] = self._counts.get(who, 0) + 1


def stored_evidence(store: Store) -> list[Evidence]:
    """Return all stored evidence, sorted by epoch, signer and position."""
    return [EVIDENCE.decode(value) for _, value in store.scan(schema.EVIDENCE)]


def _key(evidence: Evidence) -> bytes:
    """Return the database key of an evidence record: table, epoch, signer, kind, view and
    height.
    """
    place = evidence.view.to_bytes(8, "big") + evidence.height.to_bytes(8, "big")
    signer = evidence.signer.to_bytes(2, "big") + bytes([evidence.kind])
    return schema.EVIDENCE + evidence.epoch.to_bytes(8, "big") + signer + place
