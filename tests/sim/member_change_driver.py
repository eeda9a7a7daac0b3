"""Submits the plan's validator set changes during the fault phase, and injects the faults that
coincide with them.

A change is signed again until it settles: a rejected change lost a race with another change, and an
expired one was never ordered. Two changes are in flight together only if neither alters the number
of validators. No change may leave an epoch with more Byzantine validators than it tolerates,
because the protocol assumes that limit.
"""

from dataclasses import dataclass
from functools import partial
from random import Random

from tallystick.consensus.pbft.messages import MESSAGE as PBFT_MESSAGE
from tallystick.consensus.pbft.messages import Proposal, Vote
from tallystick.consensus.raft.messages import MESSAGE as RAFT_MESSAGE
from tallystick.consensus.raft.messages import AppendEntries
from tallystick.network.proofs.quorum_certificates import max_byzantine_faults
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import Epoch, NodeId, ParticipantId
from tallystick.network.wire.membership import MemberEntry, SpareEntry, find_member_count_error
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers
from tallystick.network.wire.vote_signing import Phase, vote_message
from tallystick.node.core.events import Wait
from tallystick.node.core.ledger.block_data import decode_block
from tallystick.node.core.replica import Replica
from tests.sim.crypto import TransactionSigner
from tests.sim.hosts import OBSERVER, Host
from tests.sim.member_change_plan import MemberChange
from tests.sim.nemesis import Nemesis
from tests.sim.plan import BANKS
from tests.sim.workload import Attempt, Workload
from tests.sim.world import World

LEADER_WAIT_TRIES = 15
"""How many times a change waits 100 ms for a leader from its bank before it picks another
validator.
"""

SIZE_PRESERVING_KINDS = frozenset({"spare", "swap", "approve"})


@dataclass(slots=True)
class PendingChange:
    change: MemberChange
    raw: bytes | None = None
    """The most recently signed transaction."""
    id: bytes = b""
    until_ms: int = 0
    """The transaction's deadline, in block time."""
    leaving: int | None = None
    tries: int = 0
    done: bool = False


class MemberChangeDriver:
    """Carries out the plan's validator set changes in one simulated world."""

    def __init__(
        self, world: World, clients: Workload, purse: TransactionSigner, nemesis: Nemesis
    ) -> None:
        self.world, self.clients, self.purse, self.nemesis = world, clients, purse, nemesis
        self.plan = world.plan
        self.rng = Random(f"changing/{self.plan.engine}/{self.plan.seed}")
        self.pending_changes = [PendingChange(change) for change in self.plan.changes]
        self.removed_byzantine: dict[int, None] = {}
        """Byzantine validators that were removed but keep voting."""
        self._last_closed_epoch = -1
        """The last epoch whose closing block has been seen."""

    def begin(self) -> None:
        self.world.on_frame = self._on_frame
        for pending in self.pending_changes:
            self.world.schedule(pending.change.at_ms, partial(self._submit_until_settled, pending))

    # -- planned changes ---------------------------------------------------------------------------

    def _submit_until_settled(self, pending: PendingChange) -> None:
        """Sign and submit the change, and retry until it settles."""
        if pending.done or self.world.healed:
            return None
        status = self.world.epochs.answered.get(pending.id)
        if pending.raw is not None and status == Status.SETTLED:
            return self._on_settled(pending)
        if status is not None or self._chain_ms > pending.until_ms:
            pending.raw = None
        if pending.raw is None and not self._should_wait(pending):
            self._sign_change(pending)
        if pending.raw is not None:
            # The removal of a moving validator follows the move closely, often in its block.
            move = self.pending_changes[0].raw if pending.change.leaver == "moving" else None
            bodies = (pending.raw,) if move is None else (move, pending.raw)
            self.clients.submit_attempt(Attempt(bodies, Wait.FINAL))
        self.world.schedule(
            100 + self.rng.randrange(500), partial(self._submit_until_settled, pending)
        )
        return None

    @property
    def _chain_ms(self) -> int:
        chain = self.world.chain
        return chain.times.get(chain.height, 0)

    def _should_wait(self, pending: PendingChange) -> bool:
        """Return whether this change must wait for another change that is in flight."""
        return any(
            other is not pending
            and other.raw is not None
            and not other.done
            and not (
                {pending.change.kind, other.change.kind} <= SIZE_PRESERVING_KINDS
                and not (pending.change.lost or other.change.lost)
            )
            for other in self.pending_changes
        )

    def _sign_change(self, pending: PendingChange) -> None:
        change, epochs = pending.change, self.world.epochs
        draft = (
            self._build_activate_spare(pending)
            if change.kind == "spare"
            else self._build_change_members(pending)
        )
        if draft is None:
            return
        is_first_attempt = pending.id == b""
        pending.id, pending.until_ms = draft.id, draft.valid_until_ms
        payer = self.clients.find_payer(draft.account)
        pending.raw = self.purse.sign(draft, payer.key)
        if not is_first_attempt:
            return
        self._count(change.kind)
        if pending.leaving is not None:
            self._on_leaver_chosen(pending, pending.leaving)
        if change.cut_before:
            self._count("cut before")
            self._partition_network()
        self.nemesis.count_fault(f"change: signed in epoch {min(epochs.epoch, 3)}")

    def _build_activate_spare(self, pending: PendingChange) -> ActivateSpare | None:
        """Build the transaction with which a bank replaces one of its validators with its approved
        spare.
        """
        epochs = self.world.epochs
        for spare, bank in sorted(epochs.spares.items()):
            bank_nodes = [
                node for node, entry in epochs.members.items() if entry.participant == bank
            ]
            if bank_nodes and spare in self.world.by_node:
                leaving = self._choose_leaver(pending, sorted(bank_nodes))
                if leaving is None:
                    return None
                pending.leaving = leaving
                change_fields = {
                    "member": NodeId(leaving),
                    "spare": NodeId(spare),
                    "vote_key": self.world.keys.public[spare],
                    "tls_key_hash": bytes([spare]) * 32,
                }
                return ActivateSpare(**(self._common_fields(bank) | change_fields))  # type: ignore[arg-type]
        pending.done = True  # that bank has no validator left
        return None

    def _build_change_members(self, pending: PendingChange) -> ChangeMembers | None:
        change, members = pending.change, self.world.epochs.members
        id_in_use = any(change.ids[0] in ids for ids in self.world.epochs.validator_sets)
        leaving: tuple[int, ...] = ()
        if change.kind in {"swap", "shrink"}:
            leaver = self._choose_leaver(pending, sorted(members))
            if leaver is None:
                return None
            pending.leaving, leaving = leaver, (leaver,)
        joining = change.ids if change.kind in {"swap", "grow"} else ()
        if change.kind == "shrink" and not self._is_safe_validator_set({*members} - {*leaving}):
            joining = change.ids  # too few validators would remain, so add one
        approved = [SpareEntry(NodeId(change.ids[0]), ParticipantId(change.bank))]
        if id_in_use or not self._is_safe_validator_set(({*members} - {*leaving}) | {*joining}):
            pending.done = True
            return None
        entries = tuple(
            MemberEntry(
                NodeId(node),
                f"node-{node}",
                ParticipantId(node % BANKS),
                self.world.keys.public[node],
                bytes([node]) * 32,
            )
            for node in joining
        )
        change_fields = {
            "leaving": tuple(map(NodeId, leaving)),
            "joining": entries,
            "spares": tuple(approved) if change.kind == "approve" else (),
        }
        governor = self.world.genesis.governor
        return ChangeMembers(**(self._common_fields(governor) | change_fields))  # type: ignore[arg-type]

    def _common_fields(self, bank: int) -> dict[str, object]:
        until_ms = self.clients.fake_ledger.wall_clock_ms() + self.rng.choice((700, 1_500, 3_500))
        return self.clients.common_fields(self.clients.payers[bank], valid_until_ms=until_ms)

    def _is_safe_validator_set(self, ids: set[int]) -> bool:
        """Return whether `ids` is a valid validator set that tolerates the Byzantine validators in
        it.
        """
        byzantine_count = len(ids & self.plan.hostile.keys())
        if find_member_count_error(self.plan.engine, len(ids)) is not None:
            return False
        return self.plan.engine == "raft" or byzantine_count <= max_byzantine_faults(len(ids))

    def _choose_leaver(self, pending: PendingChange, candidates: list[int]) -> int | None:
        """Choose the validator to remove, or return None to wait."""
        pending.tries += 1
        if pending.leaving is not None and self.world.get_host(f"node-{pending.leaving}").lost:
            return pending.leaving if pending.leaving in candidates else None
        can_wait = pending.tries < LEADER_WAIT_TRIES
        match pending.change.leaver:
            case "leader":
                leaders = [node for node in candidates if node in self._find_leaders()]
                if leaders or can_wait:
                    return leaders[0] if leaders else None
            case "hostile":
                hostile = [node for node in candidates if node in self.plan.hostile]
                if hostile:
                    return hostile[0]
            case "moving":
                if (moving := self.pending_changes[0].leaving) in candidates:
                    return moving
        return self.rng.choice(candidates)

    def _find_leaders(self) -> list[int]:
        hosts = self.world.hosts
        return [
            host.node
            for host in hosts
            if isinstance(host.core, Replica) and host.core.is_voter and host.core.is_leader
        ]

    def _on_leaver_chosen(self, pending: PendingChange, leaving: int) -> None:
        """Handle the choice of `leaving` as the validator to remove."""
        if leaving in self._find_leaders():
            self._count("leader removed")
        if leaving in self.plan.hostile:
            self._count("hostile validator removed")
        host = self.world.get_host(f"node-{leaving}")
        epochs = self.world.epochs
        byzantine_count = len(epochs.members.keys() & self.plan.hostile.keys())
        can_lose = byzantine_count < epochs.max_faults(epochs.epoch) and self.world.may_be_lost(
            host
        )
        if pending.change.lost and host.honest and can_lose:
            self._count("machine lost")
            self.world.lose_host(host)

    def _on_settled(self, pending: PendingChange) -> None:
        """Handle the start of the new epoch: start late joiners, and resubmit old transactions to
        the available nodes.
        """
        pending.done = True
        self._count("settled")
        for host in self._joining_hosts(pending):
            if not host.is_up and host.incarnation == 0:
                self._count("joins with an empty disk")
                delay_ms = self.rng.randrange(1_500)
                self.world.schedule(delay_ms, partial(self._start_if_down, host))
        if pending.leaving in self.plan.hostile and self.plan.engine == "pbft":
            self.removed_byzantine[pending.leaving] = None
        if self.clients.sent:
            resubmitted = tuple([self.rng.choice(self.clients.sent) for _ in range(4)])
            self.clients.submit_attempt(Attempt(resubmitted, Wait.FINAL))

    def _start_if_down(self, host: Host) -> None:
        if not host.is_up:
            self.world.start(host)

    def _joining_hosts(self, pending: PendingChange) -> list[Host]:
        members = self.world.epochs.members
        return [
            host
            for node in pending.change.ids
            if node in members
            for host in self.world.by_node[node]
        ]

    # -- epoch boundary ----------------------------------------------------------------------------

    def _on_frame(self, host: Host, frame: bytes) -> None:
        """Check whether a sent frame contains the block that closes an epoch."""
        if frame[0] != Channel.CONSENSUS or self.world.healed:
            return
        if self.plan.engine == "raft":
            append = RAFT_MESSAGE.decode(frame[1:])
            if isinstance(append, AppendEntries) and append.entries:
                self._on_proposal(host, append.epoch, append.entries[-1].block)
            return
        message = PBFT_MESSAGE.decode(frame[1:])
        if isinstance(message, Proposal):
            self._on_proposal(host, message.epoch, message.block)
        elif isinstance(message, Vote) and host.honest and message.epoch:
            self._send_removed_validator_votes(message)

    def _on_proposal(self, host: Host, epoch: int, encoded: bytes) -> None:
        if epoch <= self._last_closed_epoch:
            return
        block = decode_block(encoded)
        if block is not None and block.closes:
            self._last_closed_epoch = epoch
            # Run after this step, so that the block is already in transit when a node crashes.
            self.world.schedule(1, lambda: self._inject_boundary_faults(host))

    def _inject_boundary_faults(self, closer: Host) -> None:
        world, rng = self.world, self.rng
        if world.healed:
            return
        in_flight = [
            pending
            for pending in self.pending_changes
            if pending.raw is not None and not pending.done
        ]
        leaving_nodes = [pending.leaving for pending in in_flight]
        for pending in in_flight:
            if pending.change.newcomer == "wiped":
                self._wipe_joiner(pending)
            for fault in pending.change.around:
                self._count(fault)
                match fault:
                    case "member down":
                        staying = [
                            host
                            for host in world.honest_hosts
                            if host.is_up
                            and host != closer
                            and host.node not in (*leaving_nodes, OBSERVER)
                        ]
                        if staying:
                            world.crash(rng.choice(staying), rng.choice((300, 1_000, 3_000)))
                    case "cut":
                        self._partition_network()
                    case "closer dies":
                        world.crash(closer, rng.choice((200, 1_500)))
                    case _:
                        for host in world.hosts:
                            world.crash(host, rng.randint(1, 300))

    def _wipe_joiner(self, pending: PendingChange) -> None:
        """Wipe the joining validator's disk. It has not signed anything yet, so it may return under
        the same id.
        """
        nodes = {*pending.change.ids, *self.world.epochs.spares}
        for host in self.world.hosts:
            is_non_voter = isinstance(host.core, Replica) and not host.core.is_voter
            if host.node in nodes and is_non_voter and host.disk.guard.read() is None:
                self._count("newcomer wiped")
                self.world.wipe(host, self.rng.choice((1, 100, 800)))

    def _partition_network(self) -> None:
        self.world.cut_links(
            self.nemesis.draw_partition(self.rng),
            self.rng.random() < 0.5,
            self.rng.choice((200, 700, 2_500)),
        )

    def _send_removed_validator_votes(self, vote: Vote) -> None:
        """Make each removed Byzantine validator send the same vote as the current validators."""
        for node in self.removed_byzantine:
            payload = vote_message(
                self.clients.purse.chain,
                0,
                Epoch(vote.epoch),
                vote.view,
                vote.height,
                Phase(vote.phase),
                vote.link,
                vote.parent_link,
            )
            signature = self.world.keys.sign(node, payload)
            stale_vote = Vote(
                vote.phase,
                vote.epoch,
                vote.view,
                vote.height,
                vote.link,
                vote.parent_link,
                signature,
            )
            self._count("votes from a removed validator")
            self.world.send_from_removed_node(
                NodeId(node), pack(Channel.CONSENSUS, PBFT_MESSAGE.encode(stale_vote))
            )

    def _count(self, event: str) -> None:
        self.nemesis.count_fault(f"change: {event}")
