"""One node's ledger: the certified state and the executed but non-final blocks above it.

A block may be executed on any known parent, and its layer is discarded if another block becomes
final at that height. Proofs and client reads use only the certified state.
`node.core.proposals.validation` decides whether to vote for a block, consensus decides when it is
final, and `contracts` defines the state transition.
"""

from collections.abc import Callable, Sequence

import msgspec

from tallystick.contracts import BlockInput, check_block, execute_block, first_state, id_reserved_ms
from tallystick.contracts.state import Account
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
    genesis_link,
    link_of,
)
from tallystick.network.wire.errors import (
    InvariantError,
    OperationalError,
    Refused,
    invariant,
    present,
)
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
    record_of,
    with_ended,
    with_incoming,
)
from tallystick.node.core.ledger.certified_state import CertifiedState, rows_and_leaves
from tallystick.node.core.ledger.final_blocks import FinalBlocks
from tallystick.node.core.ledger.speculative_state import Layer, LayeredState, descendants_of
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.core.ledger.write_buffer import Rows
from tallystick.node.core.ports import Pairs, Store

_encode = msgspec.msgpack.Encoder().encode


class Ledger:
    """One node's copy of the ledger: the final blocks, the resulting state, and executed blocks
    that are not final yet.

    A ledger belongs to one lane (consensus group).
    """

    def __init__(self, genesis: Genesis, store: Store) -> None:
        """Load the ledger from the database, or initialize it if the database is empty.

        Raises `OperationalError` if the ledger is damaged or belongs to another network.
        """
        self.genesis = genesis
        self.chain = chain_of(genesis_hash(genesis))
        self.store = store
        self.rows = Rows(store)
        self.blocks = FinalBlocks(self.rows, genesis.created_ms)
        self.state = CertifiedState(self.rows, self.highest, id_reserved_ms(genesis.parameters))
        self.account: Callable[[bytes], Account | None] = self.state.account
        """Returns a certified account, or None."""
        self.layers: dict[Link, Layer] = {}
        """Executed but non-final blocks by hash, with parents before their children."""
        self.members = MemberSet.from_genesis(genesis)
        """The validator set for the next block."""
        self.voters = genesis.members
        """The same validators, with their names, banks and TLS keys."""
        final = store.get(schema.FINAL)
        if final is None:
            self._begin()
        else:
            check_network(store, genesis)
            try:
                self._load(final)
            except (OperationalError, InvariantError, Refused, ValueError, OverflowError) as error:
                # ValueError covers msgspec's errors, and also invalid seeds and heights in corrupt
                # rows.
                raise OperationalError(
                    f"the stored ledger is damaged: {error}. Run `tallystick ledger verify` to "
                    "find the damaged record, and `tallystick ledger repair` to rebuild the "
                    "ledger from certified blocks"
                ) from error
        self.state.ids.began_ms = self.time_ms

    def _begin(self) -> None:
        """Write the genesis state at height 0."""
        self.state.begin(first_state(self.genesis))
        link = genesis_link(genesis_hash(self.genesis), self.state.root)
        self.blocks.begin(link)
        self.rows.unsaved[schema.at_height(schema.LINK, 0)] = link
        self.rows.unsaved[schema.FINAL] = bytes(8) + link

    def _load(self, final: bytes) -> None:
        """Rebuild the Merkle trees from the database and verify them against the last certified
        state root.
        """
        record = self.blocks.load(final)
        self.state.load_map()
        if record is not None and self.state.root != record.result.state_root:
            raise OperationalError("the stored state does not match the certified state root")
        for expected, (_, value) in enumerate(self.store.scan(schema.EPOCH), start=1):
            self._begin_epoch(EPOCH_STEP.decode(value).members)
            if self.members.epoch != expected:
                raise OperationalError(f"the validator set of epoch {expected} is missing")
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

    def may_have_forgotten(self, valid_until_ms: int) -> bool:
        """Return whether a transaction with this deadline could be in a block that this node has
        pruned.
        """
        horizon, validity_ms = self.blocks.horizon, self.genesis.parameters.max_validity_ms
        return horizon is not None and valid_until_ms <= horizon.header.time_ms + validity_ms

    # -- Layers ------------------------------------------------------------------------------------

    def highest(self) -> int:
        """Return the height of the highest executed block, whether or not it is final."""
        return max((layer.header.height for layer in self.layers.values()), default=self.height)

    def knows(self, link: Link) -> bool:
        return link == self.link or link in self.layers

    def parent_of(self, link: Link) -> tuple[int, int]:
        """Return the height and timestamp of the block with the given hash. It must be the last
        final block or an executed block that is not final yet.
        """
        if link == self.link:
            return self.height, self.time_ms
        header = self.layers[link].header
        return header.height, header.time_ms

    def epoch_after(self, link: Link) -> Epoch:
        """Return the epoch of the block that would follow the given block. The given block must be
        the last final block or an executed block that is not final yet.
        """
        if link == self.link:
            return self.members.epoch
        layer = self.layers[link]
        return Epoch(layer.header.epoch + layer.closes)

    def step_to(self, epoch: int) -> EpochStep:
        """Return the transition into `epoch`: the last block of the previous epoch and the new
        validator set.

        `epoch` must be between 1 and the current epoch.
        """
        stored = self.rows.get(schema.at_height(schema.EPOCH, epoch))
        return EPOCH_STEP.decode(present(stored, "the transition record of an epoch is missing"))

    def _begin_epoch(self, opens: EpochMembers) -> None:
        self.members, self.voters = MemberSet.of(opens, self.genesis.engine), opens.members

    def state_at(self, link: Link) -> LayeredState:
        return LayeredState(self.state, None if link == self.link else self.layers[link])

    def history_root_after(self, link: Link) -> bytes:
        """Return the Merkle root of all block hashes up to and including the given block. The next
        block's header contains this root.
        """
        return self.blocks.history.root_with([tree_leaf(each) for each in self._links_to(link)])

    def _links_to(self, link: Link) -> list[Link]:
        links: list[Link] = []
        while link != self.link:
            links.append(link)
            link = Link(self.layers[link].header.parent_link)
        return links[::-1]

    def block_fault(
        self, parent: Link, time_ms: int, bodies: Sequence[CheckedBody]
    ) -> RejectReason | None:
        """Return the reason why a block with these transactions is invalid on top of `parent`, or
        None if it is valid (`contracts.check_block`).
        """
        return check_block(self.state_at(parent), self._input(parent, time_ms, bodies))

    def execute(
        self, parent: Link, time_ms: int, proposer: NodeId, bodies: Sequence[CheckedBody]
    ) -> Layer:
        """Execute a block on top of its parent and return the result, which is kept in memory until
        the block is finalized or discarded.

        The same arguments produce the same block hash on every node and in every release. From
        level 7, the block has only the transactions that its budget covers (`Layer.bodies`), so a
        proposal with more of them gets a different header.
        """
        above = None if parent == self.link else self.layers[parent]
        block = self._input(parent, time_ms, bodies)
        self.state.accounts.fetch(_parties_in(bodies))
        changes = execute_block(LayeredState(self.state, above), block)
        bodies = bodies[: len(changes.reasons)]
        rows, leaves = rows_and_leaves(changes, block.height)
        state = self.state.map.layer(above.state if above is not None else None, leaves)
        transactions = Tree([body.body_id for body in bodies])
        outcomes = Tree(leaf_hashes(changes.outcomes))
        genesis = self.genesis
        header = Header(
            VERSION,
            self.chain,
            genesis.lane,
            self.epoch_after(parent),
            block.height,
            parent,
            self.history_root_after(parent),
            time_ms,
            proposer,
            transactions.root,
        )
        opens = changes.next_members
        next_epoch = NO_CHANGE if opens is None else members_digest(opens)
        result = Result(state.root, outcomes.root, next_epoch)
        link = link_of(header, result)
        known = self.layers.get(link)
        if known is not None:
            return known  # other layers may be built on it
        layer = Layer(
            above, header, result, link, bodies, changes, rows, state, transactions, outcomes
        )
        self.layers[link] = layer
        return layer

    def _input(self, parent: Link, time_ms: int, bodies: Sequence[CheckedBody]) -> BlockInput:
        genesis = self.genesis
        height = self.parent_of(parent)[0] + 1
        return BlockInput(
            self.chain,
            genesis.lane,
            height,
            time_ms,
            genesis.engine,
            genesis.parameters,
            bodies,
            len(genesis.assets),
        )

    # -- Finalization ------------------------------------------------------------------------------

    def apply(self, link: Link, certificate: Certificate) -> Layer:
        """Finalize the executed block that directly follows the last final block, and return it.
        Its changes are persisted with the next database write batch.
        """
        layer = self.layers[link]
        invariant(layer.parent is None, "a block became final before its parent", link=link)
        invariant(
            layer.header.parent_link == self.link,
            "the final block's parent is not the last final block",
            link=link,
        )
        # The block and its certificate are always from the same epoch, because an epoch's last
        # block has no child until it is final.
        epochs = (layer.header.epoch, certificate.epoch)
        invariant(
            epochs == (self.members.epoch,) * 2,
            "the final block or its certificate is from a different epoch",
            epochs=epochs,
        )
        height, pairs = layer.header.height, self.rows.unsaved
        self.state.apply(layer)
        bodies, changes = tuple([body.raw for body in layer.bodies]), layer.changes
        layer.record = record_of(
            layer.header, layer.result, certificate, bodies, changes.outcomes, changes.findings
        )
        if changes.ended and self.state.record(CONTROLS_FROM_KEY) is not None:
            layer.record = with_ended(layer.record, [each.raw for each in changes.ended])
        if changes.incoming:
            layer.record = with_incoming(layer.record, changes.incoming)
        pairs[schema.at_height(schema.BLOCK, height)] = _encode(layer.record)
        pairs[schema.at_height(schema.LINK, height)] = link
        pairs[schema.FINAL] = height.to_bytes(8, "big") + link
        pairs[schema.PENDING + link] = None
        self.blocks.append(link, layer.header, certificate)
        self.layers = descendants_of(layer, self.layers)
        opens = layer.changes.next_members
        if opens is not None:
            invariant(
                certificate.link == link,
                "the last block of an epoch was finalized without its own certificate",
            )
            step = EpochStep(layer.header, layer.result, certificate, opens)
            pairs[schema.at_height(schema.EPOCH, opens.epoch)] = EPOCH_STEP.encode(step)
            self._begin_epoch(opens)
        return layer

    def apply_up_to(self, certificate: Certificate) -> list[Layer]:
        """Finalize the block that a quorum certificate is for, along with its non-final ancestors,
        and return them oldest first.
        """
        path: list[Link] = []
        layer: Layer | None = self.layers[certificate.link]
        while layer is not None:
            path.append(layer.link)
            layer = layer.parent
        return [self.apply(link, certificate) for link in reversed(path)]

    def forget(self, pairs: Pairs, read_at: int) -> None:
        """Delete pruned rows as part of the next database write batch.

        `read_at` is the height at which `pairs` was computed. Rows of idempotency keys that have
        been reused since then are kept.
        """
        pairs = self.state.ids.without_retaken(pairs, read_at)
        self.rows.unsaved.update(pairs)
        moved = pairs.get(schema.HORIZON)
        if moved is not None:
            self.blocks.forget(horizon.HORIZON.decode(moved))


def _parties_in(bodies: Sequence[CheckedBody]) -> set[bytes]:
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
