"""Builds signed validator set changes."""

from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import MemberEntry, SpareEntry
from tallystick.network.wire.transactions import ChangeMembers
from tests.unit.contracts.ledger import BANK_A, BANK_B, CENTRAL_BANK, FakeLedger, make_witnesses

SIGNER_NAMES = {CENTRAL_BANK: "cb", BANK_A: "a", BANK_B: "b"}


def make_change(
    ledger: FakeLedger,
    leaving: tuple[int, ...] = (),
    joining: tuple[MemberEntry, ...] = (),
    spares: tuple[SpareEntry, ...] = (),
    by: ParticipantId = CENTRAL_BANK,
) -> ChangeMembers:
    return ChangeMembers(
        ledger.chain,
        0,
        ledger.root(by),
        ledger.new_id(),
        ledger.until(),
        bytes(32),
        tuple(map(NodeId, leaving)),
        joining,
        spares,
        (),
        make_witnesses(SIGNER_NAMES[by]),
    )
