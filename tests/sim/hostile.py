"""Simulates Byzantine validators by tampering with the outgoing frames of a correct core. The
network must tolerate up to f of them.

Each one can make valid signatures with its own vote key, but has no other validator's key.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from dataclasses import replace as changed
from random import Random
from unittest.mock import patch

from msgspec.structs import replace

from tallystick.consensus.pbft.messages import (
    MESSAGE,
    BlockResponse,
    Decided,
    Message,
    NewView,
    Proposal,
    StatusReport,
    ViewChange,
    Vote,
    get_message_epoch,
)
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, pack, unpack
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import (
    Phase,
    build_new_view_message,
    build_proposal_message,
    build_view_change_message,
    vote_message,
)
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import BLOCK_DATA, BlockData
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.messages import (
    BODY_MESSAGE,
    CATCH_UP_MESSAGE,
    Blocks,
    BodiesResponse,
    CatchUpMessage,
    Forward,
    Held,
    Outlines,
    RetryLater,
    StateChunk,
    StateGone,
)
from tallystick.node.core.replica import Replica
from tests.sim.crypto import VoteKeys

FIRST_EPOCH = Epoch(0)

Make = Callable[[], bytes]
"""A function that returns a well-formed transaction for this network."""


@dataclass(slots=True)
class ByzantineValidator:
    """One Byzantine validator. `outgoing` returns the frames that it actually sends to a peer."""

    node: int
    behaviour: str
    rng: Random
    keys: VoteKeys
    genesis: Genesis
    make_far_future_tx: Make
    """Makes a signed transaction whose deadline is further ahead than the network allows."""
    epoch: Epoch = FIRST_EPOCH
    """The epoch of the last message that this validator sent."""

    @property
    def chain(self) -> int:
        return chain_of(genesis_hash(self.genesis))

    def tamper(self, to: int, frame: bytes) -> list[bytes]:
        if frame[:1] == bytes([Channel.CONSENSUS]):
            self.epoch = get_message_epoch(MESSAGE.decode(frame[1:])) or self.epoch
        match self.behaviour:
            case "wrong-link":
                return self._tamper_consensus(frame, self._falsify_proposal)
            case "amnesia":
                return self._tamper_consensus(frame, self._forget_certificates)
            case "liar-in-catch-up":
                return self._tamper_catch_up(frame)
            case "garbage":
                return self._corrupt_frame(frame)
            case "overfiller":
                return self._tamper_consensus(frame, self._oversize_proposal)
            case "stuffer":
                return [frame, *self._build_flood_frames(to)]
            case "withholder":
                return self._withhold_bodies(frame)
            case "selective":
                return [frame] if self.rng.random() < 0.5 else []
            case "silent":
                return []
            case _:
                return [frame]

    # -- consensus ---------------------------------------------------------------------------------

    def _tamper_consensus(
        self, frame: bytes, transform: Callable[[Message], Message]
    ) -> list[bytes]:
        channel, payload = unpack(frame)
        if channel is not Channel.CONSENSUS:
            return [frame]
        return [pack(channel, MESSAGE.encode(transform(MESSAGE.decode(payload))))]

    def _falsify_proposal(self, message: Message) -> Message:
        """Alter half of the proposals to claim a different result or history for the same
        transactions.
        """
        if not isinstance(message, Proposal) or self.rng.random() < 0.5:
            return message
        data = BLOCK_DATA.decode(message.block)
        if self.rng.random() < 0.5:
            data = replace(data, result=replace(data.result, state_root=b"\x66" * 32))
        else:
            data = replace(data, header=replace(data.header, history_root=b"\x66" * 32))
        return self._sign_proposal(message.view, data)

    def _sign_proposal(self, view: View, data: BlockData) -> Proposal:
        signed = build_proposal_message(
            self.chain,
            0,
            self.epoch,
            view,
            Height(data.header.height),
            compute_link(data.header, data.result),
            Link(data.header.parent_link),
        )
        return Proposal(
            self.epoch, view, BLOCK_DATA.encode(data), self.keys.sign(self.node, signed)
        )

    def _oversize_proposal(self, message: Message) -> Message:
        """Alter one proposal in eight to list more transactions than any genesis document
        allows.
        """
        if not isinstance(message, Proposal) or self.rng.random() < 0.875:
            return message
        data = BLOCK_DATA.decode(message.block)
        oversized = replace(data, ids=self.rng.randbytes(32 * (bounds.BLOCK_TRANSACTIONS_MAX + 1)))
        return self._sign_proposal(message.view, oversized)

    def _forget_certificates(self, message: Message) -> Message:
        """Strip the certificates from view changes, and redirect half of the votes to an unknown
        block.
        """
        if isinstance(message, ViewChange) and message.signer == self.node:
            signed = build_view_change_message(
                self.chain, 0, self.epoch, message.view, 0, View(0), Height(0), Link(bytes(32))
            )
            signature = self.keys.sign(self.node, signed)
            return ViewChange(self.epoch, message.view, NodeId(self.node), None, signature)
        if isinstance(message, Vote) and self.rng.random() < 0.5:
            link = Link(self.rng.choice((b"\x01", b"\x02")) * 32)
            signed = vote_message(
                self.chain,
                0,
                self.epoch,
                message.view,
                message.height,
                Phase(message.phase),
                link,
                message.parent_link,
            )
            return replace(message, link=link, signature=self.keys.sign(self.node, signed))
        return message

    # -- catching up -------------------------------------------------------------------------------

    def _tamper_catch_up(self, frame: bytes) -> list[bytes]:
        channel, payload = unpack(frame)
        if channel is not Channel.CATCH_UP:
            return [frame]
        message = CATCH_UP_MESSAGE.decode(payload)
        match message:
            case Blocks() if message.blocks:
                message = self._falsify_blocks(message)
            case Outlines() if message.blocks:
                message = self._falsify_outlines(message)
            case StateChunk():
                message = self._falsify_snapshot_chunk(message)
        return [pack(channel, CATCH_UP_MESSAGE.encode(message))]

    def _falsify_blocks(self, response: Blocks) -> CatchUpMessage:
        first = response.blocks[0]
        match self.rng.randrange(6):
            case 0:
                return replace(response, blocks=response.blocks[:-1])
            case 1:
                return replace(response, certificate=None, final_height=2**40)
            case 2:
                junk = replace(first, bodies=(*first.bodies, b"\x90"))
                return replace(response, blocks=(junk, *response.blocks[1:]))
            case 3:
                truncated = replace(first, bodies=first.bodies[:-1])
                return replace(response, blocks=(truncated, *response.blocks[1:]))
            case 4:
                substituted = replace(first, bodies=(self.make_far_future_tx(),))
                return replace(response, blocks=(substituted, *response.blocks[1:]))
            case _:
                retimed = replace(
                    first, header=replace(first.header, time_ms=first.header.time_ms + 1)
                )
                return replace(response, blocks=(retimed, *response.blocks[1:]))

    def _falsify_outlines(self, response: Outlines) -> CatchUpMessage:
        """Falsify half of the block outline responses. A peer that always lied would be detected
        immediately.
        """
        rng, last = self.rng, response.blocks[-1]
        match rng.randrange(10):
            case 0:
                return replace(response, blocks=response.blocks[:-1])
            case 1:
                truncated = replace(last, outcomes=last.outcomes[:-1])
                return replace(response, blocks=(*response.blocks[:-1], truncated))
            case 2:
                return replace(
                    response, blocks=tuple([replace(block, alone=()) for block in response.blocks])
                )
            case 3:
                return replace(response, blocks=(), final_height=2**40)
            case 4:
                return RetryLater(rng.choice((0, 60_000)))
            case _:
                return response

    def _falsify_snapshot_chunk(self, chunk: StateChunk) -> CatchUpMessage:
        """Falsify a snapshot chunk: omit, duplicate or swap rows, never finish, or drop the
        snapshot midway.
        """
        rng, rows = self.rng, chunk.rows
        match rng.randrange(12):
            case 0:
                return replace(chunk, rows=rows[1:])
            case 1:
                return replace(chunk, rows=(*rows, *rows[:1]))
            case 2 if len(rows) > 1:
                swapped = ((rows[0][0], rows[1][1]), (rows[1][0], rows[0][1]))
                return replace(chunk, rows=(*swapped, *rows[2:]))
            case 3:
                return replace(chunk, last=not chunk.last)
            case 4:
                return StateGone(chunk.height)
            case 5:
                return RetryLater(rng.choice((0, 60_000)))
            case _:
                return chunk

    # -- noise -------------------------------------------------------------------------------------

    def _corrupt_frame(self, frame: bytes) -> list[bytes]:
        """Corrupt, truncate or duplicate a third of the frames. Some are replaced with garbage."""
        rng = self.rng
        match rng.randrange(9):
            case 0:
                offset = rng.randrange(len(frame))
                return [
                    frame[:offset]
                    + bytes([frame[offset] ^ (1 << rng.randrange(8))])
                    + frame[offset + 1 :]
                ]
            case 1:
                return [frame[: rng.randrange(len(frame))]]
            case 2:
                return [frame, rng.randbytes(rng.randrange(200)), frame]
            case _:
                return [frame]

    def _withhold_bodies(self, frame: bytes) -> list[bytes]:
        """Forward client transactions to only half of the validators, and ignore requests for
        them.
        """
        channel, payload = unpack(frame)
        if channel is Channel.BODIES:
            message = BODY_MESSAGE.decode(payload)
            if isinstance(message, BodiesResponse | Held) or self.rng.random() < 0.5:
                return []
        return [frame]

    def _build_flood_frames(self, to: int) -> list[bytes]:
        """Occasionally return unsolicited messages that try to exhaust a queue or memory."""
        rng = self.rng
        if rng.random() < 0.9:
            return []
        far_view = View(rng.randrange(2**40))
        near_view = View(rng.randrange(4))
        votes = tuple(
            [CertVote(NodeId(node), bytes(64)) for node in range(len(self.genesis.members))]
        )
        forged = Certificate(
            2, self.epoch, near_view, Height(10**6), Link(b"\x05" * 32), Link(bytes(32)), votes
        )
        change = ViewChange(self.epoch, far_view, NodeId(self.node), forged, bytes(64))
        new_view_digest = build_new_view_message(self.chain, 0, self.epoch, far_view, bytes(32))
        messages: tuple[Message, ...] = (
            Proposal(self.epoch, far_view, rng.randbytes(40), bytes(64)),
            Proposal(self.epoch, near_view, rng.randbytes(40), bytes(64)),
            Vote(
                Phase.PREPARE,
                self.epoch,
                far_view,
                Height(rng.randrange(2**40)),
                Link(bytes(32)),
                Link(bytes(32)),
                bytes(64),
            ),
            Decided(forged),
            change,
            NewView(self.epoch, far_view, (change,), self.keys.sign(self.node, new_view_digest)),
            StatusReport(self.epoch, View(0), False, Height(0)),
            BlockResponse(rng.randbytes(100)),
        )
        extra = [pack(Channel.CONSENSUS, MESSAGE.encode(rng.choice(messages)))]
        body = self.make_far_future_tx()
        extra.append(pack(Channel.BODIES, BODY_MESSAGE.encode(BodiesResponse((body, body)))))
        extra.append(pack(Channel.BODIES, BODY_MESSAGE.encode(Forward((body, body)))))
        return extra


@dataclass(frozen=True, slots=True)
class OverfillingMempool:
    """A mempool that gives the block builder four times as much as it asks for."""

    pool: Mempool

    def select_for_block(self, transactions_max: int, work_max: int) -> list[CheckedBody]:
        return self.pool.select_for_block(4 * transactions_max, 4 * work_max)

    def select_attached(self, bodies: Sequence[CheckedBody]) -> list[CheckedBody]:
        return self.pool.select_attached(bodies)

    def requeue_left_out(
        self, included: Sequence[CheckedBody], left_out: Sequence[CheckedBody], work: Sequence[int]
    ) -> None:
        self.pool.requeue_left_out(included, left_out, work)


def force_oversized_blocks(core: Replica) -> None:
    """Make a validator build oversized blocks. Its own core executes them, so they are valid except
    for their size.
    """
    core.block_builder = changed(core.block_builder, pool=OverfillingMempool(core.pool))  # type: ignore[arg-type]


def exceed_execution_budget(core: Replica) -> None:
    """Make a validator execute four budgets per block. Metered execution would otherwise cut its
    oversized blocks down to valid ones.
    """
    ledger, execute, parameters = core.ledger, core.ledger.execute, core.ledger.genesis.parameters
    parameters = replace(parameters, block_work_max=4 * parameters.block_work_max)
    genesis = replace(ledger.genesis, parameters=parameters)

    def execute_with_larger_budget(*arguments):
        with patch.object(ledger, "genesis", genesis):
            return execute(*arguments)

    ledger.execute = execute_with_larger_budget


def is_valid_frame(frame: bytes) -> bool:
    """Return whether `frame` can be unpacked."""
    try:
        unpack(frame)
    except Refused:
        return False
    return True
