"""Colluding Byzantine validators that alter fields of messages and then go silent.

They attack in rounds. In each, they send some victims a message in which `forgery` has altered one
field, and the other validators the genuine one. They help for a moment, so that the rest of the
network commits to the genuine version, and then stop. They stay silent until a new payment has
settled without them, and begin the next round. If a lie has disabled a victim, none ever settles
(I14).

Between rounds, they also alter or delay the kinds of messages that they send rarely.
"""

from collections import Counter, deque
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, get_args

from msgspec import Struct, inspect
from msgspec.structs import replace

from tallystick.consensus.pbft import messages as pbft
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire import vote_signing
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.transactions import Issue, Transaction
from tallystick.node.core import messages
from tallystick.node.core.events import HandOver, Wait
from tallystick.node.core.ledger.block_data import BLOCK_DATA, encode_block
from tallystick.node.core.replica import Replica
from tests.sim.checkers import require
from tests.sim.forgery import Falsifier
from tests.sim.hosts import OBSERVER, Host
from tests.sim.nemesis import Nemesis
from tests.sim.plan import FORGER
from tests.sim.workload import Workload
from tests.sim.world import World

CODECS = {
    Channel.CONSENSUS: (pbft.MESSAGE, pbft.Message),
    Channel.BODIES: (messages.BODY_MESSAGE, messages.BodyMessage),
    Channel.CATCH_UP: (messages.CATCH_UP_MESSAGE, messages.CatchUpMessage),
}
CHANNELS = {kind: channel for channel, (_, union) in CODECS.items() for kind in get_args(union)}
"""The channel of every type of message."""
_TYPES = {(channel, kind.__struct_config__.tag): kind for kind, channel in CHANNELS.items()}

VOTING_TYPES = frozenset({pbft.Proposal, pbft.Vote, pbft.ViewChange, pbft.NewView})

WAIT_MS = 40
"""How long a round waits for a message of its type before it makes one up."""

PROBE_INTERVAL_MS = 100


def list_forged_types(level: int) -> list[type]:
    """Return the types of message that validators act on at a protocol level."""
    ignored_types = () if LEVELS[level].guards_pending else (messages.AttachedPayments,)
    return [kind for kind in CHANNELS if kind not in ignored_types]


def get_message_type(frame: bytes) -> type:
    """Return the type of a genuine frame, whose tag follows the channel and the array header."""
    return _TYPES[frame[0], frame[2]]


def decode_frame(frame: bytes) -> Any:
    return CODECS[frame[0]][0].decode(frame[1:])


def encode_frame(message: Struct) -> bytes:
    channel = CHANNELS[type(message)]
    return bytes([channel]) + CODECS[channel][0].encode(message)


def build_signed_bytes(message: Any, chain: int) -> bytes:
    """Return the bytes that the `signature` field of a message covers."""
    if isinstance(message, messages.Held):
        return vote_signing.build_batch_ack_message(chain, 0, message.batch)
    context = chain, 0, message.epoch, message.view
    match message:
        case pbft.Proposal():
            block = encode_block(BLOCK_DATA.decode(message.block))
            position = block.height, block.link, block.parent_link
            return vote_signing.build_proposal_message(*context, *position)
        case pbft.Vote():
            position = message.height, message.phase, message.link, message.parent_link
            return vote_signing.vote_message(*context, *position)
        case pbft.ViewChange(certificate=None):
            return vote_signing.build_view_change_message(*context, 0, 0, 0, bytes(32))
        case pbft.ViewChange(certificate=high):
            position = high.phase, high.view, high.height, high.link
            return vote_signing.build_view_change_message(*context, *position)
        case pbft.NewView():
            digest = pbft.changes_digest(message.changes)
            return vote_signing.build_new_view_message(*context, digest)
        case pbft.Disagree():
            position = message.height, message.proposed, message.own
            return vote_signing.build_disagree_message(*context, *position)
    raise TypeError(f"the simulator cannot sign a {type(message).__name__}")


@dataclass(slots=True)
class Round:
    """One attack."""

    message_type: type
    victims: list[int]
    genuine_frame: bytes | None = None
    """The frame that was altered, or None until there is one."""
    forged_frames: dict[int, bytes] = field(default_factory=dict)
    withholds_commits: bool = False
    is_silent: bool = False


@dataclass(slots=True)
class Forger:
    """One member of the coalition, as the kernel sees it."""

    node: int
    coalition: "Coalition"

    def tamper(self, to: int, frame: bytes) -> list[bytes]:
        return self.coalition.filter_frame(self.node, to, frame)


class Coalition:
    """All forgers of one run."""

    def __init__(self, world: World, clients: Workload, nemesis: Nemesis) -> None:
        self.world, self.clients, self.nemesis = world, clients, nemesis
        self.rng = Random(f"forgers/{world.plan.seed}")
        self.nodes = [node for node, nature in world.plan.hostile.items() if nature == FORGER]
        self.round: Round | None = None
        self._recent_frames: dict[type, deque[bytes]] = {}
        self._sent_counts: Counter[type] = Counter()
        self._probe_ids: set[bytes] = set()
        """The payments that were signed since the forgers went silent."""
        self._healed_ms: int | None = None
        self._obstructs = self.rng.random() < 0.3
        """Whether the forgers only stop voting at the end, and keep lying in other messages."""
        self.has_settled_after_healing = False
        for node in self.nodes:
            world.hostile[node] = Forger(node, self)

    @property
    def settlement_limit_ms(self) -> int:
        """How long the honest validators may take to settle a payment once the other faults have
        ended: every validator leads once and times out.
        """
        plan = self.world.plan
        return 2_000 + plan.members * plan.parameters.view_timeout_ms_max

    def begin(self) -> None:
        earlier_callback = self.world.on_frame

        def remember_frame(host: Host, frame: bytes) -> None:
            self._recent_frames.setdefault(get_message_type(frame), deque(maxlen=8)).append(frame)
            if earlier_callback is not None:
                earlier_callback(host, frame)

        self.world.on_frame = remember_frame
        self.world.schedule(self.rng.randrange(200), self._begin_round)

    def heal(self) -> None:
        """Stop voting for the rest of the run."""
        self._healed_ms, self.round = self.world.now_ms, Round(pbft.Vote, [])
        self._go_silent(self.round)

    # -- rounds ------------------------------------------------------------------------------------

    def _begin_round(self) -> None:
        if self.rng.random() < 0.5:
            self._take_leadership(2 * self.world.plan.members)
        else:
            self._arm_round(self.rng.choice(list_forged_types(self.world.plan.level)))

    def _take_leadership(self, tries: int) -> None:
        """Have the honest leaders hand over until a forger leads, and then attack a proposal."""
        leaders = [host for host in self._list_validators() if host.core.is_leader]
        is_leading = len(leaders) == 1 and leaders[0].node in self.nodes
        if is_leading or not tries or self._healed_ms is not None:
            return self._arm_round(pbft.Proposal)
        if len(leaders) == 1:
            self.world.schedule_event(leaders[0], 0, HandOver(None))
        return self.world.schedule(20, partial(self._take_leadership, tries - 1))

    def _arm_round(self, message_type: type) -> None:
        if self._healed_ms is not None:
            return
        rng = self.rng
        honest_nodes = [node for node in self.world.nodes if node not in self.nodes]
        count = rng.choice((1, len(self.nodes), rng.randint(1, len(honest_nodes))))
        self.round = Round(message_type, rng.sample(honest_nodes, count))
        self._submit_payments(rng.randint(1, 4))
        self.world.schedule(WAIT_MS, partial(self._send_unprompted, self.round))

    def _send_unprompted(self, round_: Round) -> None:
        """Attack with an earlier or an invented message if no forger has had one to send."""
        if round_ is not self.round or round_.genuine_frame is not None:
            return
        frames = self._recent_frames.get(round_.message_type)
        if frames:
            frame = self.rng.choice(frames)
        else:
            info = inspect.type_info(round_.message_type)
            frame = encode_frame(self._create_falsifier(round_.message_type).invent(info))
        sender = self.rng.choice(self.nodes)
        self._strike(round_, sender, frame)
        for victim, forged_frame in round_.forged_frames.items():
            self.world.send_as_byzantine(sender, victim, forged_frame)

    def _strike(self, round_: Round, sender: int, frame: bytes) -> None:
        rng = self.rng
        round_.genuine_frame = frame
        versions = self._forge(sender, frame, rng.choice((1, len(round_.victims))))
        round_.forged_frames = {
            victim: versions[index % len(versions)] for index, victim in enumerate(round_.victims)
        }
        round_.withholds_commits = rng.random() < 0.7
        self.world.schedule(rng.choice((0, 10, 30, 60)), partial(self._go_silent, round_))

    def _go_silent(self, round_: Round) -> None:
        if round_ is self.round:
            round_.is_silent, self._probe_ids = True, set()
            self._probe(round_)

    def _probe(self, round_: Round) -> None:
        """Submit payments until one settles."""
        if round_ is not self.round or self.has_settled_after_healing:
            return
        if self._healed_ms is not None:
            silent_ms = self.world.now_ms - self._healed_ms
            require(
                silent_ms <= self.settlement_limit_ms,
                "I14",
                f"no payment has settled in the {silent_ms} ms since the last fault",
            )
        self._probe_ids.update(self._submit_payments(1))
        self.world.schedule(PROBE_INTERVAL_MS, partial(self._probe, round_))

    def on_outcome(self, transaction: Transaction, outcome: Outcome) -> None:
        if outcome.status != Status.SETTLED or transaction.id not in self._probe_ids:
            return
        self._probe_ids = set()
        if self._healed_ms is None:
            self.round = None
            self.world.schedule(self.rng.randrange(30), self._begin_round)
        else:
            self.has_settled_after_healing = True

    def _submit_payments(self, count: int) -> list[bytes]:
        """Submit payments that cannot fail to an honest validator, and return their ids."""
        hosts = [host for host in self._list_validators() if host.honest]
        if not hosts:
            return []
        issuer = self.clients.payers[0]
        fields = {"creditor": issuer.account, "asset": "USD", "amount_minor": 1}
        drafts = [Issue(**self.clients.common_fields(issuer, **fields)) for _ in range(count)]
        bodies = tuple(self.clients.purse.sign(draft, issuer.key) for draft in drafts)
        self.world.submit(self.rng.choice(hosts), bodies, Wait.RECEIVED, lambda _: None)
        return [draft.id for draft in drafts]

    def _list_validators(self) -> list[Host]:
        hosts = self.world.hosts
        return [host for host in hosts if isinstance(host.core, Replica) and host.core.is_voter]

    # -- frames ------------------------------------------------------------------------------------

    def filter_frame(self, sender: int, to: int, frame: bytes) -> list[bytes]:
        """Return what a forger sends instead of a genuine frame."""
        if to in self.nodes:
            return [frame]
        message_type, round_ = get_message_type(frame), self.round
        if round_ is not None:
            if round_.is_silent:
                may_lie = self._obstructs and self._healed_ms is not None
                is_lie = may_lie and message_type not in VOTING_TYPES
                return self._forge(sender, frame, 1) if is_lie else []
            if round_.genuine_frame is None and message_type is round_.message_type:
                self._strike(round_, sender, frame)
            if frame == round_.genuine_frame:
                return [round_.forged_frames.get(to, frame)]
            is_commit = message_type is pbft.Vote and frame[3] == vote_signing.Phase.COMMIT
            if is_commit and round_.withholds_commits:
                return []
        self._sent_counts[message_type] += 1
        if self.rng.random() * (3 + self._sent_counts[message_type]) >= 2 and to != OBSERVER:
            return [frame]
        delay_ms = self.rng.choice((0, 0, 0, 100, 900))
        self.world.schedule(delay_ms, partial(self._send_several_versions, sender, to, frame))
        return []

    def _send_several_versions(self, sender: int, to: int, frame: bytes) -> None:
        """Send versions of a frame that differ from it in one field each."""
        for _ in range(self.rng.choice((1, 4, 8))):
            self.world.send_as_byzantine(sender, to, *self._forge(sender, frame, 1))

    def _create_falsifier(self, message_type: type) -> Falsifier:
        """Return a falsifier that knows a recent message of this type and two of any type."""
        rng, recent = self.rng, self._recent_frames
        types = [message_type, *rng.choices(list(recent) or [message_type], k=2)]
        frames = [rng.choice(recent[kind]) for kind in types if kind in recent]
        return Falsifier(rng, map(decode_frame, frames))

    def _forge(self, sender: int, frame: bytes, count: int) -> list[bytes]:
        """Return `count` versions of a frame, each with another value in the same field."""
        message = CODECS[frame[0]][0].decode_trusted(frame[1:])
        falsifier = self._create_falsifier(type(message))
        label = falsifier.choose_label(message)
        if label is None:
            return [frame]
        self.nemesis.count_fault(f"forged: {type(message).__name__}")
        versions = [falsifier.alter_field(message, label) for _ in range(count)]
        if hasattr(message, "signature") and label != f"{type(message).__name__}.signature":
            versions = [self._sign_again(sender, version) for version in versions]
        return [encode_frame(version) for version in versions]

    def _sign_again(self, sender: int, message: Any) -> Any:
        """Return the altered message with a valid signature, unless it is too malformed to sign."""
        try:
            decode_frame(encode_frame(message))
            signed_bytes = build_signed_bytes(message, self.clients.purse.chain)
        except Refused:
            return message
        return replace(message, signature=self.world.keys.sign(sender, signed_bytes))
