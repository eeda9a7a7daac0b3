"""Checks that a payment whose expiry window is closed has either a receipt or a non-inclusion
proof, but never both (I8, I11).
"""

from collections.abc import Iterable

from msgspec.structs import replace

from tallystick.contracts.deadlines import id_reuse_cutoff_ms
from tallystick.network.proofs.expiry_windows import WINDOWS_KEY, WINDOWS_MARK, window_start
from tallystick.network.proofs.non_inclusion import NonInclusionProof, verify_absence
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import encode
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.sim.checkers import require
from tests.sim.checkers.chain import BalanceModel
from tests.sim.crypto import CachingBodyChecker


def check_absences(
    node_name: str,
    ledger: Ledger,
    reader: LedgerReader,
    model: BalanceModel,
    bodies: CachingBodyChecker,
    transactions: Iterable[bytes],
) -> int:
    """Request a non-inclusion proof for each transaction from node `node_name`, and return how many
    were proven. The caller must provide the verification of votes.
    """
    return sum(
        _check_absence(node_name, ledger, reader, model, bodies, raw) for raw in transactions
    )


def _check_absence(
    node_name: str,
    ledger: Ledger,
    reader: LedgerReader,
    model: BalanceModel,
    bodies: CachingBodyChecker,
    raw: bytes,
) -> bool:
    checked = bodies.check(raw)
    if not isinstance(checked, CheckedBody):
        return False
    transaction, digest = checked.transaction, checked.digest
    genesis: Genesis = ledger.genesis
    mark = WINDOWS_MARK.decode(ledger.state.record(WINDOWS_KEY) or b"")
    start_ms = window_start(transaction.valid_until_ms, genesis.parameters.window_ms)
    was_ordered = digest in model.places
    try:
        proof = reader.prepare_absence_proof(
            transaction.account, transaction.id, digest, transaction.valid_until_ms
        )()
    except Refused as error:
        already_ordered = error.reason is RejectReason.ALREADY_ORDERED
        if error.reason is RejectReason.BELOW_SNAPSHOT:
            since_ms = id_reuse_cutoff_ms(ledger.time_ms, genesis.parameters)
            require(start_ms < since_ms, "I11", f"{node_name} has lost the entries of a window")
            return False
        if not already_ordered:
            require(
                start_ms >= mark.oldest_ms, "I11", f"{node_name} has no proof of a closed window"
            )
            return False
        # Another digest may have used the id. In that case this transaction was ordered for its
        # owner and rejected.
        id_used = transaction.account + transaction.id in model.id_uses
        require(
            was_ordered or id_used,
            "I8",
            f"{node_name} says of a payment that nobody ordered that it was ordered",
        )
        return False
    require(not was_ordered, "I8", f"{node_name} proves the absence of a payment that was ordered")
    absence = NonInclusionProof(1, encode(replace(transaction, witnesses=())), digest, proof)
    verification = verify_absence(absence, genesis)
    require(
        verification.ok, "I11", f"an absence by {node_name} does not verify: {verification.failed}"
    )
    return True
