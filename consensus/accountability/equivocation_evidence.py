"""Builds evidence of equivocation from two conflicting statements signed by one validator.

Both signatures are verified against the validator's key first, so a forged message cannot
incriminate anyone. Signatures are verified only when two statements conflict.
`network.proofs.equivocation` defines what counts as a conflict.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from tallystick.network.proofs.equivocation import (
    EVIDENCE,
    VERSION,
    Evidence,
    Kind,
    SignedMessage,
    check_evidence,
    sort_statements,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch, Height, NodeId, View

POSITIONS_MAX = 256
"""Maximum number of positions (signer, kind, view, height) for which the result of a conflict check
is cached.
"""

Verify = Callable[[bytes, bytes, bytes], bool]


@dataclass(slots=True)
class EquivocationDetector:
    """Detects equivocation and caches the results for one epoch. Only the PBFT engine uses it."""

    chain: int
    lane: int
    epoch: Epoch
    verify: Verify
    _checked_positions: dict[tuple[NodeId, Kind, View, Height], bool] = field(default_factory=dict)
    """Maps each checked position to True if equivocation was proven there."""

    def find_equivocation(
        self,
        signer: NodeId,
        key: bytes,
        kind: Kind,
        view: View,
        height: Height,
        pair: tuple[SignedMessage, SignedMessage],
    ) -> bytes | None:
        """Compare two messages that one validator signed for the same view and height, and return
        encoded evidence if they prove equivocation.

        Return None if the messages agree, a signature is invalid, or evidence for this signer,
        message kind, view and height was already produced.
        """
        first, second = sort_statements(*pair)
        position = signer, kind, view, height
        if first.statement == second.statement or self._checked_positions.get(position):
            return None
        is_full = len(self._checked_positions) >= POSITIONS_MAX
        if is_full and position not in self._checked_positions:
            oldest_position = next(iter(self._checked_positions))
            del self._checked_positions[oldest_position]
        evidence = Evidence(
            VERSION, self.chain, self.lane, self.epoch, signer, kind, view, height, first, second
        )
        try:
            check_evidence(evidence, self.chain, self.lane, key, self.verify)
        except Refused:
            self._checked_positions[position] = False
            return None
        self._checked_positions[position] = True
        return EVIDENCE.encode(evidence)

    def has_evidence(self, signer: NodeId, kind: Kind, view: View, height: Height) -> bool:
        """Return True if there is evidence that the validator equivocated for this message kind,
        view and height.
        """
        return self._checked_positions.get((signer, kind, view, height), False)
