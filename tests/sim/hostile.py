"""Simulates Byzantine validators by tampering with the outgoing frames of a correct core. The
network must tolerate up to f of them.

Each one can make valid signatures with its own vote key, but has no other validator's key.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from dataclasses import replace as changed
from random import Random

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
    epoch_of,
)
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, pack, unpack
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import (
    Phase,
    new_view_message,
    proposal_message,
    view_change_message,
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

FIRST = Epoch(0)

Make = Callable[[], bytes]
"""A function that returns a well-formed transaction for this network."""


@dataclass(slots=True)
class Hostile:
    """One Byzantine validator. `outgoing` returns the frames that it actually sends to a peer."""

    node: int
    nature: str
    draw: Random
    keys: VoteKeys
    genesis: Genesis
    far_future: Make
    """Makes a signed transaction whose deadline is further ahead than the network allows."""
    epoch: Epoch = FIRST
    """The epoch of the last message that this validator sent."""

    @property
    def chain(self) -> int:
        return chain_of(genesis_hash(self.genesis))

    def outgoing(self, to: int, frame: bytes) -> list[bytes]:
        if frame[:1] == bytes([Channel.CONSENSUS]):
            self.epoch = epoch_of(MESSAGE.decode(frame[1:])) or self.epoch
        match self.nature:
            case "wrong-link":
                return self._consensus(frame, self._wrong_link)
            case "amnesia":
                return self._consensus(frame, self._forget)
            case "liar-in-catch-up":
                return self._lie(frame)
            case "garbage":
                return self._noise(frame)
            case "overfiller":
                return self._consensus(frame, self._too_long)
            case "stuffer":
                return [frame, *self._stuffing(to)]
            case "withholder":
                return self._withhold(frame)
            case "selective":
                return [frame] if self.draw.random() < 0.5 else []
            case "silent":
                return []
            case _:
                return [frame]

    # -- consensus ---------------------------------------------------------------------------------

    def _consensus(self, frame: bytes, change: Callable[[Message], Message]) -> list[bytes]:
        channel, payload = unpack(frame)
        if channel is not Channel.CONSENSUS:
            return [frame]
        return [pack(channel, MESSAGE.encode(change(MESSAGE.decode(payload))))]

    def _wrong_link(self, message: Message) -> Message:
        """Alter half of the proposals to claim a different result or history for the same
        transactions.
        """
        if not isinstance(message, Proposal) or self.draw.random() < 0.5:
            return message
        data = BLOCK_DATA.decode(message.block)
        if self.draw.random() < 0.5:
            data = replace(data, result=replace(data.result, state_root=b"\x66" * 32))
        else:
            data = replace(data, header=replace(data.header, history_root=b"\x66" * 32))
        return self._proposal(message.view, data)

    def _proposal(self, view: View, data: BlockData) -> Proposal:
        signed = proposal_message(
            self.chain, 0, self.epoch, view, Height(data.header.height), link_of(data.header, data.result), Link(data.header.parent_link)
        )  # fmt: skip
        return Proposal(
            self.epoch, view, BLOCK_DATA.encode(data), self.keys.sign(self.node, signed)
        )

    def _too_long(self, message: Message) -> Message:
        """Alter one proposal in eight to list more transactions than any genesis document
        allows.
        """
        if not isinstance(message, Proposal) or self.draw.random() < 0.875:
            return message
        data = BLOCK_DATA.decode(message.block)
        long = replace(data, ids=self.draw.randbytes(32 * (bounds.BLOCK_TRANSACTIONS_MAX + 1)))
        return self._proposal(message.view, long)

    def _forget(self, message: Message) -> Message:
        """Strip the certificates from view changes, and redirect half of the votes to an unknown
        block.
        """
        if isinstance(message, ViewChange) and message.signer == self.node:
            signed = view_change_message(
                self.chain, 0, self.epoch, message.view, 0, View(0), Height(0), Link(bytes(32))
            )
            signature = self.keys.sign(self.node, signed)
            return ViewChange(self.epoch, message.view, NodeId(self.node), None, signature)
        if isinstance(message, Vote) and self.draw.random() < 0.5:
            link = Link(self.draw.choice((b"\x01", b"\x02")) * 32)
            signed = vote_message(
                self.chain, 0, self.epoch, message.view, message.height, Phase(message.phase), link, message.parent_link
            )  # fmt: skip
            return replace(message, link=link, signature=self.keys.sign(self.node, signed))
        return message

    # -- catching up -------------------------------------------------------------------------------

    def _lie(self, frame: bytes) -> list[bytes]:
        channel, payload = unpack(frame)
        if channel is not Channel.CATCH_UP:
            return [frame]
        message = CATCH_UP_MESSAGE.decode(payload)
        match message:
            case Blocks() if message.blocks:
                message = self._false_run(message)
            case Outlines() if message.blocks:
                message = self._false_outlines(message)
            case StateChunk():
                message = self._false_state(message)
        return [pack(channel, CATCH_UP_MESSAGE.encode(message))]

    def _false_run(self, run: Blocks) -> CatchUpMessage:
        first = run.blocks[0]
        match self.draw.randrange(6):
            case 0:
                return replace(run, blocks=run.blocks[:-1])
            case 1:
                return replace(run, certificate=None, final_height=2**40)
            case 2:
                junk = replace(first, bodies=(*first.bodies, b"\x90"))
                return replace(run, blocks=(junk, *run.blocks[1:]))
            case 3:
                thin = replace(first, bodies=first.bodies[:-1])
                return replace(run, blocks=(thin, *run.blocks[1:]))
            case 4:
                other = replace(first, bodies=(self.far_future(),))
                return replace(run, blocks=(other, *run.blocks[1:]))
            case _:
                moved = replace(first, header=replace(first.header, time_ms=first.header.time_ms + 1))  # fmt: skip
                return replace(run, blocks=(moved, *run.blocks[1:]))

    def _false_outlines(self, run: Outlines) -> CatchUpMessage:
        """Falsify half of the block outline responses. A peer that always lied would be detected
        immediately.
        """
        draw, last = self.draw, run.blocks[-1]
        match draw.randrange(10):
            case 0:
                return replace(run, blocks=run.blocks[:-1])
            case 1:
                poorer = replace(last, outcomes=last.outcomes[:-1])
                return replace(run, blocks=(*run.blocks[:-1], poorer))
            case 2:
                return replace(
                    run, blocks=tuple([replace(block, alone=()) for block in run.blocks])
                )
            case 3:
                return replace(run, blocks=(), final_height=2**40)
            case 4:
                return RetryLater(draw.choice((0, 60_000)))
            case _:
                return run

    def _false_state(self, chunk: StateChunk) -> CatchUpMessage:
        """Falsify a snapshot chunk: omit, duplicate or swap rows, never finish, or drop the
        snapshot midway.
        """
        draw, rows = self.draw, chunk.rows
        match draw.randrange(12):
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
                return RetryLater(draw.choice((0, 60_000)))
            case _:
                return chunk

    # -- noise -------------------------------------------------------------------------------------

    def _noise(self, frame: bytes) -> list[bytes]:
        """Corrupt, truncate or duplicate a third of the frames. Some are replaced with garbage."""
        draw = self.draw
        match draw.randrange(9):
            case 0:
                at = draw.randrange(len(frame))
                return [frame[:at] + bytes([frame[at] ^ (1 << draw.randrange(8))]) + frame[at + 1 :]]  # fmt: skip
            case 1:
                return [frame[: draw.randrange(len(frame))]]
            case 2:
                return [frame, draw.randbytes(draw.randrange(200)), frame]
            case _:
                return [frame]

    def _withhold(self, frame: bytes) -> list[bytes]:
        """Forward client transactions to only half of the validators, and ignore requests for
        them.
        """
        channel, payload = unpack(frame)
        if channel is Channel.BODIES:
            message = BODY_MESSAGE.decode(payload)
            if isinstance(message, BodiesResponse | Held) or self.draw.random() < 0.5:
                return []
        return [frame]

    def _stuffing(self, to: int) -> list[bytes]:
        """Occasionally return unsolicited messages that try to exhaust a queue or memory."""
        draw = self.draw
        if draw.random() < 0.9:
            return []
        far = View(draw.randrange(2**40))
        soon = View(draw.randrange(4))
        votes = tuple([CertVote(NodeId(node), bytes(64)) for node in range(len(self.genesis.members))])  # fmt: skip
        false = Certificate(2, self.epoch, soon, Height(10**6), Link(b"\x05" * 32), Link(bytes(32)), votes)  # fmt: skip
        change = ViewChange(self.epoch, far, NodeId(self.node), false, bytes(64))
        nothing = new_view_message(self.chain, 0, self.epoch, far, bytes(32))
        messages: tuple[Message, ...] = (
            Proposal(self.epoch, far, draw.randbytes(40), bytes(64)),
            Proposal(self.epoch, soon, draw.randbytes(40), bytes(64)),
            Vote(Phase.PREPARE, self.epoch, far, Height(draw.randrange(2**40)), Link(bytes(32)), Link(bytes(32)), bytes(64)),
            Decided(false),
            change,
            NewView(self.epoch, far, (change,), self.keys.sign(self.node, nothing)),
            StatusReport(self.epoch, View(0), False, Height(0)),
            BlockResponse(draw.randbytes(100)),
        )  # fmt: skip
        extra = [pack(Channel.CONSENSUS, MESSAGE.encode(draw.choice(messages)))]
        body = self.far_future()
        extra.append(pack(Channel.BODIES, BODY_MESSAGE.encode(BodiesResponse((body, body)))))
        extra.append(pack(Channel.BODIES, BODY_MESSAGE.encode(Forward((body, body)))))
        return extra


@dataclass(frozen=True, slots=True)
class Overfilled:
    """A mempool that gives the block builder four times as much as it asks for."""

    pool: Mempool

    def take(self, transactions_max: int, work_max: int) -> list[CheckedBody]:
        return self.pool.take(4 * transactions_max, 4 * work_max)

    def end_block(self, included: Sequence[CheckedBody], left_out: Sequence[CheckedBody]) -> None:
        self.pool.end_block(included, left_out)


def overfill(core: Replica) -> None:
    """Make a validator build oversized blocks. Its own core executes them, so they are valid except
    for their size.
    """
    core.proposing = changed(core.proposing, pool=Overfilled(core.pool))  # type: ignore[arg-type]


def readable(frame: bytes) -> bool:
    """Return whether `frame` can be unpacked."""
    try:
        unpack(frame)
    except Refused:
        return False
    return True
