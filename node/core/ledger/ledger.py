"""One node's ledger: the certified state and the executed but non-final blocks above it.

A block may be executed on any known parent, and its layer is discarded if another block becomes
final at that height. Proofs and client reads use only the certified state.
`node.core.proposals.validation` decides whether to vote for a block, consensus decides when it is
final, and `contracts` defines the state transition.
"""

from collections.abc import Callable, Sequence

import msgspec

from tallystick.common.errors import InvariantError, OperationalError, invariant, require_present
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.genesis_state import build_genesis_state
from tallystick.contracts.state import Account, BlockInput
from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.network.proofs.control_records import CONTROLS_FROM_KEY
from tallystick.network.proofs.merkle import Tree
from tallystick.network.proofs.merkle import leaf_hash as tree_leaf
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.blocks import (
    NO_CHANGE,
    VERSION,
    Header,
    Result,
    compute_link,
    genesis_link,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId
from tallystick.network.wire.membership import EpochMembers, members_digest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment, Transfer, all_parties
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import pruning_boundary as horizon
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import (
    BlockRecord,
    attach_ended_payments,
    attach_incoming_findings,
    build_block_record,
)
from tallystick.node.core.ledger.certified_state import CertifiedState, build_rows_and_leaves
from tallystick.node.core.ledger.final_blocks import FinalBlocks
from tallystick.node.core.ledger.speculative_state import Layer, LayeredState, find_descendants
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.core.ledger.write_buffer import WriteBuffer
from tallystick.node.core.ports import HistoryIndex, Pairs, Store

_encode = msgspec.msgpack.Encoder().encode


class Ledger:
    """One node's copy of the ledger: the final blocks, the resulting state, and executed blocks
    that are not final yet.

    A ledger belongs to one lane (consensus group).
    """

    def __init__(
        self, genesis: Genesis, store: Store, history_index: HistoryIndex | None = None
    ) -> None:
        """Load the ledger from the database, or initialize it if the database is empty.

        Without `history_index`, this reads every block hash. Raises `OperationalError` if the
        ledger is damaged or belongs to another network.
        """
        self.genesis = genesis
        self.chain = chain_of(genesis_hash(genesis))
        self.store = store
        self.rows = WriteBuffer(store)
        self.blocks = FinalBlocks(self.rows, genesis.created_ms)
        self.state = CertifiedState(
            self.rows, self.highest_executed_height, id_reservation_ms(genesis.parameters)
        )
        self.account: Callable[[bytes], Account | None] = self.state.account
        """Returns a certified account, or None."""
        self.layers: dict[Link, Layer] = {}
        """Executed but non-final blocks by hash, with parents before their children."""
        self.members = MemberSet.from_genesis(genesis)
        """The validator set for the next block."""
        self.voters = genesis.members
        """The same validators, with their names, banks and TLS keys."""
        final_row = store.get(schema.FINAL)
        if final_row is None:
            self._initialize()
        else:
            check_network(store, genesis)
            try:
                self._load(final_row, history_index)
            except (OperationalError, InvariantError, Refused, ValueError, OverflowError) as error:
                # ValueError covers msgspec's errors, and also invalid seeds and heights in corrupt
                # rows.
                raise OperationalError(
                    f"the stored ledger is damaged: {error}. Run `tallystick ledger verify` to "
                    "find the damaged record, and `tallystick ledger repair` to rebuild the "
                    "ledger from certified blocks"
                ) from error
        self.state.ids.started_ms = self.time_ms

    def _initialize(self) -> None:
        """Write the genesis state at height 0."""
        self.state.initialize(build_genesis_state(self.genesis))
        link = genesis_link(genesis_hash(self.genesis), self.state.root)
        self.blocks.initialize(link)
        self.rows.unsaved[schema.height_key(schema.LINK, 0)] = link
        self.rows.unsaved[schema.FINAL] = bytes(8) + link

    def _load(self, final_row: bytes, history_index: HistoryIndex | None) -> None:
        """Rebuild the Merkle trees from the database and verify them against the last certified
        state root.
        """
        record = self.blocks.load(final_row, history_index)
        self.state.load_state_tree()
        if record is not None and self.state.root != record.result.state_root:
            raise OperationalError("the stored state does not match the certified state root")
        for expected_epoch, (_, value) in enumerate(self.store.scan(schema.EPOCH), start=1):
            self._begin_epoch(EPOCH_STEP.decode(value).members)
            if self.members.epoch != expected_epoch:
                raise OperationalError(f"the validator set of epoch {expected_epoch} is missing")
        self.state.load(self.time_ms)

    # -- The last final block ----------------------------------------------------------------------

    @property
    def height(self) -> Height:
        """Height of the last final block."""
        return self.blocks.height

    @property
    def link(self) -> Link:
        """Hash of the last final block."""
        return self.blocks.link

    @property
    def time_ms(self) -> int:
        """Timestamp of the last final block."""
        return self.blocks.time_ms

    @property
    def first(self) -> int:
        """Height of the first stored block."""
        return self.blocks.first

    def block(self, height: int) -> BlockRecord | None:
        """Return the final block at `height`, or None if it is not stored on this node."""
        return self.blocks.get(height)

    def may_have_pruned(self, valid_until_ms: int) -> bool:
        """Return whether a transaction with this deadline could be in a block that this node has
        pruned.
        """
        boundary, validity_ms = (
            self.blocks.pruning_boundary,
            self.genesis.parameters.max_validity_ms,
        )
        return boundary is not None and valid_until_ms <= boundary.header.time_ms + validity_ms

    # -- Layers ------------------------------------------------------------------------------------

    def highest_executed_height(self) -> int:
        """Return the height of the highest executed block, whether or not it is final."""
        return max((layer.header.height for layer in self.layers.values()), default=self.height)

    def has_block(self, block_hash: Link) -> bool:
        return block_hash == self.link or block_hash in self.layers

    def height_and_time(self, block_hash: Link) -> tuple[int, int]:
        """Return the height and timestamp of the block with the given hash. It must be the last
        final block or an executed block that is not final yet.
        """
        if block_hash == self.link:
            return self.height, self.time_ms
        header = self.layers[block_hash].header
        return header.height, header.time_ms

    def next_block_epoch(self, block_hash: Link) -> Epoch:
        """Return the epoch of the block that would follow the given block. The given block must be
        the last final block or an executed block that is not final yet.
        """
        if block_hash == self.link:
            return self.members.epoch
        layer = self.layers[block_hash]
        return Epoch(layer.header.epoch + layer.closes_epoch)

    def get_epoch_step(self, epoch: int) -> EpochStep:
        """Return the transition into `epoch`: the last block of the previous epoch and the new
        validator set.

        `epoch` must be between 1 and the current epoch.
        """
        stored = self.rows.get(schema.height_key(schema.EPOCH, epoch))
        return EPOCH_STEP.decode(
            require_present(stored, "the transition record of an epoch is missing")
        )

    def _begin_epoch(self, next_members: EpochMembers) -> None:
        self.members, self.voters = (
            MemberSet.of(next_members, self.genesis.engine),
            next_members.members,
        )

    def layered_state(self, block_hash: Link) -> LayeredState:
        return LayeredState(
            self.state, None if block_hash == self.link else self.layers[block_hash]
        )

    def history_root_after(self, link: Link) -> bytes:
        """Return the Merkle root of all block hashes up to and including the given block. The next
        block's header contains this root.
        """
        return self.blocks.history.root_after_append(
            [tree_leaf(block_hash) for block_hash in self._pending_block_hashes(link)]
        )

    def _pending_block_hashes(self, block_hash: Link) -> list[Link]:
        block_hashes: list[Link] = []
        while block_hash != self.link:
            block_hashes.append(block_hash)
            block_hash = Link(self.layers[block_hash].header.parent_link)
        return block_hashes[::-1]

    def block_fault(
        self, parent: Link, time_ms: int, bodies: Sequence[CheckedBody]
    ) -> RejectReason | None:
        """Return the reason why a block with these transactions is invalid on top of `parent`, or
        None if it is valid (`contracts.check_block`).
        """
        return check_block(
            self.layered_state(parent), self._build_block_input(parent, time_ms, bodies)
        )

    def execute(
        self, parent: Link, time_ms: int, proposer: NodeId, bodies: Sequence[CheckedBody]
    ) -> Layer:
        """Execute a block on top of its parent and return the result, which is kept in memory until
        the block is finalized or discarded.

        The same arguments produce the same block hash on every node and in every release. From
        level 7, the block has only the transactions that its budget covers (`Layer.bodies`), so a
        proposal with more of them gets a different header.
        """
        parent_layer = None if parent == self.link else self.layers[parent]
        block = self._build_block_input(parent, time_ms, bodies)
        self.state.accounts.prefetch(_collect_parties(bodies))
        changes = execute_block(LayeredState(self.state, parent_layer), block)
        executed_count = len(changes.reasons)
        bodies = bodies[:executed_count]
        rows, leaves = build_rows_and_leaves(changes, block.height)
        parent_state = None if parent_layer is None else parent_layer.state
        state = self.state.map.create_layer(parent_state, leaves)
        transaction_tree = Tree([body.body_id for body in bodies])
        outcome_tree = Tree(leaf_hashes(changes.outcomes))
        header = Header(
            version=VERSION,
            chain=self.chain,
            lane=self.genesis.lane,
            epoch=self.next_block_epoch(parent),
            height=block.height,
            parent_link=parent,
            history_root=self.history_root_after(parent),
            time_ms=time_ms,
            proposer=proposer,
            tx_root=transaction_tree.root,
        )
        next_members = changes.next_members
        next_epoch = NO_CHANGE if next_members is None else members_digest(next_members)
        result = Result(state.root, outcome_tree.root, next_epoch)
        block_hash = compute_link(header, result)
        existing_layer = self.layers.get(block_hash)
        if existing_layer is not None:
            return existing_layer  # other layers may be built on it
        layer = Layer(
            parent_layer,
            header,
            result,
            block_hash,
            bodies,
            changes,
            rows,
            state,
            transaction_tree,
            outcome_tree,
        )
        self.layers[block_hash] = layer
        return layer

    def _build_block_input(
        self, parent: Link, time_ms: int, bodies: Sequence[CheckedBody]
    ) -> BlockInput:
        genesis = self.genesis
        parent_height, _ = self.height_and_time(parent)
        return BlockInput(
            self.chain,
            genesis.lane,
            parent_height + 1,
            time_ms,
            genesis.engine,
            genesis.parameters,
            bodies,
            len(genesis.assets),
            genesis,
        )

    # -- Finalization ------------------------------------------------------------------------------

    def apply(self, block_hash: Link, certificate: Certificate) -> Layer:
        """Finalize the executed block that directly follows the last final block, and return it.
        Its changes are persisted with the next database write batch.
        """
        layer = self.layers[block_hash]
        invariant(layer.parent is None, "a block became final before its parent", link=block_hash)
        invariant(
            layer.header.parent_link == self.link,
            "the final block's parent is not the last final block",
            link=block_hash,
        )
        # The block and its certificate are always from the same epoch, because an epoch's last
        # block has no child until it is final.
        epochs = (layer.header.epoch, certificate.epoch)
        invariant(
            layer.header.epoch == certificate.epoch == self.members.epoch,
            "the final block or its certificate is from a different epoch",
            epochs=epochs,
        )
        height = layer.header.height
        writes = self.rows.unsaved
        self.state.apply(layer)
        bodies = tuple([body.raw for body in layer.bodies])
        changes = layer.changes
        layer.record = build_block_record(
            layer.header, layer.result, certificate, bodies, changes.outcomes, changes.findings
        )
        if changes.resolved_payments and self.state.record(CONTROLS_FROM_KEY) is not None:
            ended_payments = [payment.raw for payment in changes.resolved_payments]
            layer.record = attach_ended_payments(layer.record, ended_payments)
        if changes.incoming:
            layer.record = attach_incoming_findings(layer.record, changes.incoming)
        writes[schema.height_key(schema.BLOCK, height)] = _encode(layer.record)
        writes[schema.height_key(schema.LINK, height)] = block_hash
        writes[schema.FINAL] = height.to_bytes(8, "big") + block_hash
        writes[schema.PENDING + block_hash] = None
        self.blocks.append(block_hash, layer.header, certificate)
        self.layers = find_descendants(layer, self.layers)
        next_members = layer.changes.next_members
        if next_members is not None:
            invariant(
                certificate.link == block_hash,
                "the last block of an epoch was finalized without its own certificate",
            )
            step = EpochStep(layer.header, layer.result, certificate, next_members)
            writes[schema.height_key(schema.EPOCH, next_members.epoch)] = EPOCH_STEP.encode(step)
            self._begin_epoch(next_members)
        return layer

    def finalize_up_to(self, certificate: Certificate) -> list[Layer]:
        """Finalize the block that a quorum certificate is for, along with its non-final ancestors,
        and return them oldest first.
        """
        path: list[Link] = []
        layer: Layer | None = self.layers[certificate.link]
        while layer is not None:
            path.append(layer.link)
            layer = layer.parent
        return [self.apply(link, certificate) for link in reversed(path)]

    def prune_rows(self, deletions: Pairs, read_height: int) -> None:
        """Delete pruned rows as part of the next database write batch.

        `read_height` is the height at which `deletions` was computed. Rows of idempotency keys that
        have been reused since then are kept.
        """
        deletions = self.state.ids.exclude_reused_ids(deletions, read_height)
        self.rows.unsaved.update(deletions)
        boundary_row = deletions.get(schema.HORIZON)
        if boundary_row is not None:
            self.blocks.advance_pruning_boundary(horizon.HORIZON.decode(boundary_row))


def _collect_parties(bodies: Sequence[CheckedBody]) -> set[bytes]:
    """Return the parties of a block's transactions. Plain payments take a faster path."""
    parties: set[bytes] = set()
    for body in bodies:
        transaction = body.transaction
        if type(transaction) is Transfer or type(transaction) is Payment:
            parties.add(transaction.account)
            parties.add(transaction.creditor)
        else:
            parties.update(all_parties(transaction))
    return parties
