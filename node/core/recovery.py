"""Loads the consensus state from disk at startup and checks that it is safe to vote from.

The node refuses to vote in three cases:

- The guard file next to the key is ahead of the database's copy, so the disk was rolled back or
  replaced.
- The database's copy lacks statements that the guard file records, so the database belongs to
  another node.
- The engine's record, on which every COMMIT depends, is missing.

A guard file that is behind the database only indicates a crash between the two writes. It is
updated before any message is sent.
"""

from tallystick.consensus import engine_api
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD, Guard
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.ids import Link, NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import BLOCK_DATA, block_of, describe
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import GuardRecord, Pairs, VerifyVote, VoteSigner
from tallystick.node.core.proposals.validation import ProposalValidator


class Crypto:
    """Provides the consensus engine with signing by our vote key and verification of other
    validators' signatures.
    """

    __slots__ = ("sign", "verify")

    def __init__(self, signer: VoteSigner, verify: VerifyVote) -> None:
        self.sign = signer.sign
        self.verify = verify


def setup_of(ledger: Ledger, me: NodeId) -> engine_api.Setup:
    """Build the engine's configuration from the genesis document and the current validator set."""
    parameters = ledger.genesis.parameters
    timing = engine_api.Timing(
        parameters.view_timeout_ms, parameters.view_timeout_ms_max, parameters.idle_block_ms
    )
    first = ledger.store.get(schema.at_height(schema.LINK, 0))
    return engine_api.Setup(
        me,
        ledger.members.vote_keys,
        ledger.chain,
        ledger.genesis.lane,
        ledger.members.epoch,
        Link(first) if first is not None else ledger.link,
        parameters.pipeline,
        parameters.block_transactions_max,
        timing,
        describe,
    )


def restored(ledger: Ledger, judging: ProposalValidator, guard: GuardRecord) -> engine_api.Restored:
    """Load the consensus engine's saved state from the database, and give its non-final blocks to
    the proposal validator.

    Raises `OperationalError` if the database is inconsistent with what this key has signed.
    """
    store = ledger.store
    record, in_database = store.get(schema.ENGINE), store.get(schema.GUARD)
    if fault := guard_fault(ledger.members.epoch, guard.read(), in_database, record):
        raise OperationalError(
            f"{fault}. The node must not vote under this id with this database, because it "
            "could contradict its earlier votes. Restore the node's own latest database, or "
            "rejoin under the bank's spare id (`tallystick node prepare-spare`)"
        )
    blocks: list[engine_api.Block] = []
    for key, value in store.scan(schema.PENDING):
        try:
            data = BLOCK_DATA.decode(value)
        except Refused as refused:
            raise damaged_voting_record(
                f"cannot decode pending block {key[1:].hex()}, which this node saved in order "
                f"to vote on it: {refused}"
            ) from None
        if data.header.height > ledger.height and data.header.epoch == ledger.members.epoch:
            judging.hold(Link(key[1:]), data, needed=True)
            blocks.append(block_of(data))
    return engine_api.Restored(
        record,
        in_database,
        ledger.blocks.certificate,
        ledger.height,
        ledger.link,
        blocks,
    )


def guard_fault(
    epoch: int, beside_key: bytes | None, in_database: bytes | None, engine: bytes | None
) -> str | None:
    """Return the reason why the database is inconsistent with what the vote key has signed in this
    epoch, or None if it is consistent.

    The arguments are the guard's record from the file next to the key, its copy in the database,
    and the engine's record. Raises `OperationalError` if a guard record cannot be decoded.
    """
    if _sequence(beside_key) > 0 and in_database is None:
        return (
            "this key has signed before, but the database has no record of it. First check "
            "that `data` points to this node's own directory and that its disk is mounted. If "
            "so, the double-sign guard is ahead of the database, which was replaced or lost"
        )
    if _sequence(beside_key) > _sequence(in_database):
        return (
            "the double-sign guard is ahead of the database, which was rolled back, replaced or "
            "lost"
        )
    if in_database is None:
        return None
    known = Guard(epoch, in_database)
    if beside_key is not None and not known.follows(beside_key):
        return (
            "the database lacks statements that the double-sign guard has recorded, so it belongs "
            "to another node"
        )
    if engine is None and known.committed:
        return "the database has lost the consensus record on which this node's COMMIT votes depend"
    return None


class SavedProposals:
    """The non-final blocks that are stored in the database, by row key and height.

    They are listed in memory, because a scan of their table passes over the deletion marker of
    every recent block.
    """

    __slots__ = ("_heights",)

    def __init__(self, ledger: Ledger) -> None:
        """List the stored proposals. Call `restored` first, which reports damaged ones."""
        rows = ledger.store.scan(schema.PENDING)
        self._heights = {key: BLOCK_DATA.decode(data).header.height for key, data in rows}

    def save(self, block: engine_api.Block, pairs: Pairs) -> None:
        """Add a proposed block to the write batch `pairs`."""
        key = schema.PENDING + block.link
        pairs[key], self._heights[key] = block.data, block.height

    def delete_up_to(self, final_height: int, pairs: Pairs) -> None:
        """Add to `pairs` the deletion of every proposal at a height that has a final block."""
        for key in [key for key, height in self._heights.items() if height <= final_height]:
            pairs[key] = None
            del self._heights[key]


def next_epoch(ledger: Ledger, guard: bytes | None) -> engine_api.Restored:
    """Return the initial engine state for a new epoch, in which nothing has been signed yet.
    `guard` is the guard's latest record.
    """
    return engine_api.Restored(
        None, guard, ledger.blocks.certificate, ledger.height, ledger.link, ()
    )


def guard_to_repeat(ledger: Ledger, guard: GuardRecord) -> bytes | None:
    """Return the database's copy of the signing history if a crash left the double-sign guard's
    file out of date. Otherwise return None.

    The caller must write it to that file before sending any message.
    """
    in_database = ledger.store.get(schema.GUARD)
    return in_database if guard.read() != in_database else None


def damaged_voting_record(what: str) -> OperationalError:
    """Return the error for a damaged voting record, which cannot be recovered from other nodes."""
    return OperationalError(
        f"this node's voting record is damaged ({what}). A validator that may have forgotten a "
        "vote must not vote again. Rejoin under the bank's spare id, and keep this data "
        "directory"
    )


def _sequence(record: bytes | None) -> int:
    try:
        return GUARD_RECORD.decode(record).sequence if record is not None else 0
    except Refused as refused:
        raise damaged_voting_record(
            f"cannot decode the double-sign guard record: {refused}"
        ) from None
