"""The first step of a recovery: a survivor stops signing in its generation and reports its state.

The double-sign guard is raised before the report is signed, so a report proves that its signer adds
nothing more to the old generation.
"""

import msgspec

from tallystick.common.errors import OperationalError
from tallystick.consensus.accountability.double_sign_guard import GENERATION_MAX, DoubleSignGuard
from tallystick.consensus.pbft.state import RECORD as PBFT_RECORD
from tallystick.consensus.raft.state import RECORD as RAFT_RECORD
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import BodyId, Link, NodeId
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import BLOCK_DATA, has_matching_ids
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.ports import HistoryIndex, Pairs, SelectKeys, VoteSigner
from tallystick.node.core.recovery import find_guard_error, find_ledger_generation
from tallystick.node.core.signing_history import find_own_vote_height
from tallystick.node.maintenance.disaster.report import (
    PendingBlock,
    Report,
    SignedReport,
    sign_report,
)
from tallystick.node.maintenance.ports import WritableGuard, WritableStore

_decode_batch = msgspec.msgpack.Decoder(list[bytes]).decode

_NOT_A_SURVIVOR = (
    "Only a validator with its complete signing history can report. Wait for the survivors' plan, "
    "and run `tallystick recover apply`"
)


def freeze_validator(
    genesis: Genesis,
    store: WritableStore,
    guard: WritableGuard,
    signer: VoteSigner,
    generation: int | None = None,
    *,
    never_voted: bool = False,
    select_keys: SelectKeys = lambda _: None,
    history_index: HistoryIndex | None = None,
) -> SignedReport:
    """Move a stopped validator into the next generation, and return its signed report.

    Repeating the call returns the same report until the validator takes part in that generation.
    `generation` overrides the choice between repeating and advancing. `never_voted` is the
    operator's statement that a blank guard belongs to a new validator. `select_keys` switches
    `signer` to the key of the ledger's epoch.

    Raises `OperationalError`, and changes nothing, if the signing history may be incomplete.
    """
    ledger = Ledger(genesis, store, history_index)
    _check_signing_history(ledger, guard, signer.node, never_voted)
    select_keys(ledger.members)
    double_sign_guard = DoubleSignGuard(ledger.members.epoch, store.get(schema.GUARD))
    if store.get(schema.GUARD) is None:
        double_sign_guard.enter_generation(find_ledger_generation(ledger))
    target_generation = _choose_generation(ledger, double_sign_guard, generation)
    report = _build_report(ledger, signer.node, target_generation)
    raise_generation(store, guard, double_sign_guard, report.generation)
    return sign_report(report, signer)


def raise_generation(
    store: WritableStore,
    guard: WritableGuard,
    double_sign_guard: DoubleSignGuard,
    generation: int,
    rows: Pairs | None = None,
) -> None:
    """Durably forbid signing below `generation`, and write `rows` in the same database batch.

    The database is written first, because a guard file that is ahead of it stops the node.
    """
    double_sign_guard.enter_generation(generation)
    record = double_sign_guard.encode_next_record()
    store.write([{**(rows or {}), schema.GUARD: record}])
    guard.write(record)
    guard.sync()


def _check_signing_history(
    ledger: Ledger, guard: WritableGuard, node_id: NodeId, never_voted: bool
) -> None:
    """Raise `OperationalError` unless the guard and the database record all that the key signed."""
    store = ledger.store
    file_record = guard.read()
    stored_records = store.get(schema.GUARD), store.get(schema.ENGINE)
    if error := find_guard_error(ledger.members.epoch, file_record, *stored_records):
        raise OperationalError(f"{error}. {_NOT_A_SURVIVOR}")
    if file_record is not None:
        return
    if (height := find_own_vote_height(ledger, node_id)) is not None:
        raise OperationalError(
            f"the double-sign guard is blank, but this validator voted for block {height:,}. "
            f"{_NOT_A_SURVIVOR}"
        )
    if not never_voted:
        raise OperationalError(
            f"the double-sign guard is blank. {_NOT_A_SURVIVOR}. If this validator is new and its "
            "key has never voted on any machine, pass --never-voted"
        )


def _choose_generation(ledger: Ledger, guard: DoubleSignGuard, requested: int | None) -> int:
    """Return the generation to freeze for: the next one, or the guard's own while it is unused."""
    current = guard.generation
    certified_generation = find_ledger_generation(ledger)
    if certified_generation > current:
        raise OperationalError(
            f"this machine missed the recovery to generation {certified_generation}, so its signing history "
            f"may be incomplete. {_NOT_A_SURVIVOR}"
        )
    is_frozen = certified_generation < current and not guard.has_used_generation
    choices = (current, current + 1) if is_frozen else (current + 1,)
    generation = choices[0] if requested is None else requested
    if generation not in choices:
        raise OperationalError(
            f"cannot freeze for generation {generation}: this validator is in generation "
            f"{current}, and can freeze for generation {' or '.join(map(str, choices))}"
        )
    if generation > GENERATION_MAX:
        raise OperationalError(f"a network cannot be recovered more than {GENERATION_MAX:,} times")
    return generation


def _build_report(ledger: Ledger, node_id: NodeId, generation: int) -> Report:
    record = ledger.store.get(schema.ENGINE)
    is_pbft = ledger.genesis.engine == "pbft"
    blocks = _read_pending_blocks(ledger)
    return Report(
        chain=ledger.chain,
        lane=ledger.genesis.lane,
        generation=generation,
        signer=node_id,
        epochs=tuple(ledger.get_epoch_step(epoch + 1) for epoch in range(ledger.members.epoch)),
        final=ledger.blocks.certificate,
        high=PBFT_RECORD.decode(record).high if record is not None and is_pbft else None,
        log=RAFT_RECORD.decode(record) if record is not None and not is_pbft else None,
        blocks=blocks,
        next_members=_compute_next_members(ledger, blocks),
    )


def _read_pending_blocks(ledger: Ledger) -> tuple[PendingBlock, ...]:
    """Return the stored blocks above the last final one, lowest first, with their transactions.

    Releases before 0.4.0 may have stored a block with a false list of transaction ids. Such a block
    is still reported, because its result shows whether it closes the epoch. The plan takes the list
    from another report.
    """
    bodies: dict[BodyId, bytes] = {}
    for _, row in ledger.store.scan(schema.BATCH):
        batch = _decode_batch(row)
        bodies.update(zip(body_ids(batch), batch, strict=True))
    blocks = [
        PendingBlock(data, tuple(bodies[key] for key in data.body_ids() if key in bodies))
        for data in (BLOCK_DATA.decode(row) for _, row in sorted(ledger.store.scan(schema.PENDING)))
        if data.header.height > ledger.height and data.header.epoch == ledger.members.epoch
    ]
    return tuple(sorted(blocks, key=lambda block: block.data.header.height))


def _compute_next_members(
    ledger: Ledger, blocks: tuple[PendingBlock, ...]
) -> tuple[EpochMembers, ...]:
    """Return the validator sets that pending blocks would introduce. A block stores only the digest
    of such a set, so the blocks are executed in memory.
    """
    if all(block.data.result.next_epoch == NO_CHANGE for block in blocks):
        return ()
    checker = BodyChecker(ledger.genesis)
    validator_sets = []
    for block in blocks:
        header = block.data.header
        parent_hash = Link(header.parent_link)
        bodies = [
            body for body in map(checker.check, block.bodies) if isinstance(body, CheckedBody)
        ]
        is_complete = has_matching_ids(block.data) and len(bodies) == len(block.data.body_ids())
        if is_complete and ledger.has_block(parent_hash):
            layer = ledger.execute(parent_hash, header.time_ms, NodeId(header.proposer), bodies)
            if layer.changes.next_members is not None:
                validator_sets.append(layer.changes.next_members)
    return tuple(validator_sets)
