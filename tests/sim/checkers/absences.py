"""Checks that a payment whose expiry window is closed has either a receipt or a non-inclusion
proof, but never both (I8, I11).
"""

from collections.abc import Iterable

from msgspec.structs import replace

from tallystick.contracts import reserved_since_ms
from tallystick.network.proofs.expiry_windows import WINDOWS_KEY, WINDOWS_MARK, window_start
from tallystick.network.proofs.non_inclusion import Absence, verify_absence
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import encode
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.sim.checkers import hold
from tests.sim.checkers.chain import Model
from tests.sim.crypto import Bodies


def check_absences(
    name: str,
    ledger: Ledger,
    reader: LedgerReader,
    model: Model,
    bodies: Bodies,
    raws: Iterable[bytes],
) -> int:
    """Request a non-inclusion proof for each transaction from node `name`, and return how many were
    proven. The caller must provide the verification of votes.
    """
    return sum(_proven(name, ledger, reader, model, bodies, raw) for raw in raws)


def _proven(
    name: str, ledger: Ledger, reader: LedgerReader, model: Model, bodies: Bodies, raw: bytes
) -> bool:
    checked = bodies.check(raw)
    if not isinstance(checked, CheckedBody):
        return False
    lost, digest = checked.transaction, checked.digest
    genesis: Genesis = ledger.genesis
    mark = WINDOWS_MARK.decode(ledger.state.record(WINDOWS_KEY) or b"")
    start_ms = window_start(lost.valid_until_ms, genesis.parameters.window_ms)
    own = digest in model.places
    try:
        proof = reader.absence(lost.account, lost.id, digest, lost.valid_until_ms)()
    except Refused as refused:
        ordered = refused.reason is RejectReason.ALREADY_ORDERED
        if refused.reason is RejectReason.BELOW_SNAPSHOT:
            since_ms = reserved_since_ms(ledger.time_ms, genesis.parameters)
            hold(start_ms < since_ms, "I11", f"{name} has lost the entries of a window")
            return False
        if not ordered:
            hold(start_ms >= mark.oldest_ms, "I11", f"{name} has no proof of a closed window")
            return False
        # Another digest may have used the id. In that case this transaction was ordered for its
        # owner and rejected.
        late = lost.account + lost.id in model.id_uses
        hold(own or late, "I8", f"{name} says of a payment that nobody ordered that it was ordered")
        return False
    hold(not own, "I8", f"{name} proves the absence of a payment that was ordered")
    absence = Absence(1, encode(replace(lost, witnesses=())), digest, proof)
    verdict = verify_absence(absence, genesis)
    hold(verdict.ok, "I11", f"an absence by {name} does not verify: {verdict.failed}")
    return True
