"""`tallystick ledger verify`: runs the verification depths in order on a ledger that is not being
written.

Each depth runs even if an earlier one found problems, to report as much as possible about a damaged
ledger. Only the temporary ledger of depth 4 is written.
"""

from collections.abc import Callable

from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import whole_from
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.verify.chain_checks import ChainVerifier, check_state
from tallystick.node.maintenance.verify.checked_reads import (
    Damaged,
    last_final,
    lowest,
    read_horizon,
)
from tallystick.node.maintenance.verify.findings import Depth, Findings, Progress, Report, silent
from tallystick.node.maintenance.verify.reexecution import Replay, compare_rows
from tallystick.node.maintenance.verify.row_checks import check_rows
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.maintenance.verify.window_checks import check_windows
from tallystick.node.storage.memory_store import MemoryStore


def verify(
    store: Store,
    genesis: Genesis,
    depth: Depth,
    progress: Progress = silent,
    *,
    scratch: Callable[[], WritableStore] = MemoryStore,
    check_vote: Verify = verify_vote,
) -> Report:
    """Verify the ledger and return a report. `depth` selects how thorough the checks are, from
    decoding each row to re-executing every block.

    `scratch` opens an empty database for the re-execution, which grows to the size of the ledger.
    """
    findings = Findings()
    try:
        horizon = read_horizon(store)
        first = 1 if horizon is None else horizon.first
    except Damaged as damaged:
        findings.add(Depth.RECORDS, schema.HORIZON, str(damaged))
        # Without the pruning boundary, the first block's parent is unknown.
        horizon, first, depth = None, lowest(store), Depth.RECORDS
    height, link, fault = last_final(store, first)
    if fault is not None:
        findings.add(Depth.RECORDS, schema.FINAL, fault)
    whole_from = _whole_from(store, depth, height, findings)
    heights = range(first, height + 1)
    counts = check_rows(store, genesis.engine, heights, findings, progress)
    walk = ChainVerifier(
        store, genesis, Epochs(genesis, check_vote), findings, depth >= Depth.MERKLE
    )
    walk.whole_from, walk.horizon = whole_from, horizon
    root = b""
    if depth >= Depth.HEADERS:
        walk.run(heights, progress)
        if not findings.found and walk.link != link:
            findings.add(
                Depth.HEADERS, schema.FINAL, "does not match the hash of the last block", height
            )
    if depth >= Depth.MERKLE:
        progress("state", 0, 0)
        root = check_state(store, height, walk.state_root, findings)
        if walk.blocks == len(heights):
            _count(schema.TAKEN, walk.taken, counts.of, findings)
            _count(schema.REJECTED, walk.rejected, counts.of, findings)
            _count(schema.ENDED, walk.ended, counts.of, findings)
        check_windows(store, counts.of[schema.CONSUMED], findings)
    if depth >= Depth.EXECUTE:
        _execute(store, genesis, height, findings, progress, scratch)
    return Report(
        depth,
        height,
        link,
        root,
        counts.rows,
        walk.blocks,
        walk.transactions,
        tuple(findings.found),
        findings.left_out,
        whole_from,
    )


def _whole_from(store: Store, depth: Depth, height: int, findings: Findings) -> int:
    """Return the lowest height from which the ledger stores blocks together with their
    transactions.

    If the row that records it is invalid, returns a height above all blocks, so that it causes only
    one finding. Raises `OperationalError` if re-execution from genesis is requested but the early
    blocks are unavailable.
    """
    try:
        first = whole_from(store)
        fault = (
            f"refers to block {first}, above the last final block" if first > height + 1 else None
        )
    except (OperationalError, Refused) as error:
        first, fault = height + 1, str(error)
    if fault is not None:
        findings.add(Depth.RECORDS, schema.WHOLE_FROM, fault)
        first = height + 1
    if depth >= Depth.EXECUTE and first > 1:
        why = (
            fault
            or "this ledger was pruned or joined from a snapshot, and has no full blocks below "
            f"{first}"
        )
        raise OperationalError(
            f"{RejectReason.BELOW_SNAPSHOT.code}: cannot re-execute from genesis: {why}. Use "
            "--depth merkle on this node, and --depth execute on a node that has all blocks"
        )
    return first


def _count(table: bytes, wanted: int, have: dict[bytes, int], findings: Findings) -> None:
    """Report an error if a transaction index has more rows than there are transactions.

    `ChainVerifier` has already checked that every transaction has a row.
    """
    surplus = have[table] - wanted
    if surplus > 0:
        findings.add(Depth.MERKLE, table, f"has {surplus} more rows than there are transactions")


def _execute(
    store: Store,
    genesis: Genesis,
    height: int,
    findings: Findings,
    progress: Progress,
    scratch: Callable[[], WritableStore],
) -> None:
    made = scratch()
    try:
        ledger = Replay(store, genesis, made, findings).run(height, progress)
        if ledger.height == height:
            compare_rows(store, made, findings)
    finally:
        made.close()
