"""Explores consensus engines under partial message delivery and power failures, without timers.

Timed simulators and scenarios deliver all or none of a channel's messages, so they never show how a
validator handles only some of them (see CCF's note on its PR 6001). Here a run is a sequence of
rounds, which the code calls epochs. Each round draws how much each channel delivers, which
validators propose, time out or have slow disks, and which lose power with how much written.

The pipeline depth and the entries per append are small random numbers, because some bugs appear
only at 1. After every step, the harness checks agreement, and each statement is checked against the
specification. Recovery and liveness are left to the simulator.
"""

from dataclasses import dataclass
from random import Random

from tallystick.consensus.engine_api import MessageReceived, Tick, ValidationResult
from tallystick.consensus.pbft.messages import MESSAGE, Complaint
from tallystick.consensus.raft import Raft
from tallystick.network.wire.ids import NodeId
from tests.scenarios import byzantine_messages
from tests.scenarios.harness import ConsensusHarness, InFlightMessage, InvariantViolation, require

EPOCHS = 40
BYZANTINE_MESSAGE_KINDS = ("prepare", "commit", "proposal", "complaint", "view-change", "new-view")


@dataclass(frozen=True, slots=True)
class ExplorationStats:
    """Statistics of one run, used to detect an explorer that exercises nothing."""

    height: int
    statements: int
    views: int
    crashes: int
    lies: int


class Exploration:
    def __init__(self, engine: str, seed: int) -> None:
        rng = self.rng = Random(f"explorer/{engine}/{seed}")
        members = rng.choice((4, 4, 4, 5)) if engine == "pbft" else rng.choice((2, 3, 3, 3, 5))
        has_byzantine = engine == "pbft" and rng.random() < 0.6
        self.cluster = ConsensusHarness(
            engine,
            members,
            pipeline=rng.choice((1, 2, 2, 4)),
            byzantine_nodes=frozenset([rng.randrange(members)]) if has_byzantine else frozenset(),
            entries_per_append=rng.choice((1, 1, 2, 8)),
            seed=seed,
        )
        self.cluster.on_sent = self._record_sent
        self.archive: byzantine_messages.Archive = []
        self.committed: dict[int, bytes | None] = {}
        self.crashes = self.lies = 0
        self.timeout_rate = rng.choice((0.1, 0.3, 0.6))
        self.power_failure_rate = rng.choice((0.0, 0.1, 0.3))
        self.no_verdict_rate = rng.choice((0.0, 0.0, 0.1))

    def _record_sent(self, sender: NodeId, to: NodeId | None, data: bytes) -> None:
        self.archive.append((sender, to, data))

    def run(self, epochs: int = EPOCHS) -> ExplorationStats:
        """Run the exploration. Raise any violation found by an invariant, the specification or an
        engine.
        """
        cluster, rng = self.cluster, self.rng
        cluster.get_validation_result = lambda _, __: (
            None if rng.random() < self.no_verdict_rate else ValidationResult.AGREE
        )
        for _ in range(epochs):
            self._run_epoch()
        honest = [cluster.members[node] for node in cluster.honest]
        return ExplorationStats(
            max(len(member.final) for member in honest),
            cluster.witness.statements,
            max(member.engine.status().view for member in honest),
            self.crashes,
            self.lies,
        )

    # -- one epoch ---------------------------------------------------------------------------------

    def _run_epoch(self) -> None:
        cluster, rng = self.cluster, self.rng
        cluster.now_ms += rng.choice((0, 1, 5, 20))
        for node in cluster.honest:
            member = cluster.members[node]
            if not member.up:
                if rng.random() < 0.6:
                    cluster.restart(node)
                continue
            member.slow = rng.random() < self.power_failure_rate
            if rng.random() < 0.4:
                cluster.add_transactions(node, rng.choice((1, 12)))
            if rng.random() < 0.3:
                cluster.answer(node)
        if rng.random() < self.timeout_rate:
            self._fire_timeouts()
        if rng.random() < 0.1:
            self._change_partition()
        if cluster.liars:
            for _ in range(rng.randrange(4)):
                self._send_byzantine_message()
        for _ in range(rng.choice((1, 1, 2, 6))):
            self._deliver_messages()
            self._check_raft_logs()
        self._inject_power_failures()

    def _check_raft_logs(self) -> None:
        """Check that Raft validators agree on committed entries, and that each leader's match
        indexes are correct.
        """
        for node in self.cluster.honest:
            member = self.cluster.members[node]
            if not isinstance(member.engine, Raft) or not member.up:
                continue
            state = member.engine._state
            for height in range(state.final_height + 1, state.commit_index + 1):
                link = state.log.block_hash_at(height)
                committed_link = self.committed.setdefault(height, link)
                require(
                    committed_link == link,
                    f"member {node} takes another block {height} for committed",
                )
            for peer, progress in state.progress.items() if state.is_leader else ():
                other = self.cluster.members[peer]
                if isinstance(other.engine, Raft) and other.up:
                    peer_state = other.engine._state
                    if peer_state.term == state.term and progress.match > peer_state.final_height:
                        link = state.log.block_hash_at(progress.match)
                        require(
                            peer_state.log.block_hash_at(progress.match) == link,
                            "match is not true",
                        )

    def _fire_timeouts(self) -> None:
        """Fire the timeout of one validator and a random share of the others. The rest see no time
        pass.
        """
        cluster, rng = self.cluster, self.rng
        share = rng.choice((0.0, 0.4, 1.0))
        timed_out = [
            rng.choice(cluster.honest),
            *(n for n in cluster.honest if rng.random() < share),
        ]
        for node in timed_out:
            if cluster.members[node].up:
                cluster.wake(node)
                if rng.random() < 0.5:
                    cluster.feed(node, Tick())
                if cluster.kind == "pbft" and rng.random() < 0.8:
                    self._echo_complaint(node)

    def _echo_complaint(self, node: NodeId) -> None:
        """Let a validator that has complained leave its view alone, as it can after a restart.
        Safety must not depend on who has really complained.
        """
        view = self.cluster.members[node].engine._state.complaints.get(node)
        if view is not None:
            for peer in self.cluster.ids:
                self.cluster.feed(node, MessageReceived(peer, MESSAGE.encode(Complaint(0, view))))

    def _change_partition(self) -> None:
        cluster, rng = self.cluster, self.rng
        if cluster.cut or rng.random() < 0.3:
            return cluster.set_partition(set())
        side = {node for node in cluster.ids if rng.random() < 0.5}
        one_way = rng.random() < 0.4
        pairs: set[tuple[int, int]]
        pairs = {(a, b) for a in cluster.ids for b in cluster.ids if a in side and b not in side}
        return cluster.set_partition(pairs if one_way else pairs | {(b, a) for a, b in pairs})

    def _deliver_messages(self) -> None:
        """Deliver none, one, some or all of each channel's messages, mostly in order, with
        occasional loss and duplication.
        """
        cluster, rng = self.cluster, self.rng
        channels: dict[tuple[NodeId, NodeId], list[InFlightMessage]] = {}
        for wire in cluster.wires:
            channels.setdefault((wire.sender, wire.to), []).append(wire)
        order = sorted(channels)
        rng.shuffle(order)
        for channel in order:
            wires = channels[channel]
            count = rng.choice((0, 1, 2, len(wires), len(wires)))
            if rng.random() < 0.1:
                rng.shuffle(wires)
            for wire in wires[:count]:
                if wire not in cluster.wires:
                    continue  # the receiver has since lost power, or the link was cut
                if rng.random() < 0.05:
                    cluster.wires.remove(wire)
                else:
                    cluster.deliver(wire, keep=rng.random() < 0.03)
        if len(cluster.wires) > 400:
            cluster.wires = cluster.wires[-100:]

    def _inject_power_failures(self) -> None:
        """Cut the power right after an effect, with all, some or none of the pending writes
        persisted.
        """
        cluster, rng = self.cluster, self.rng
        for node in cluster.honest:
            member = cluster.members[node]
            if not member.up or not member.slow:
                continue
            if rng.random() < 0.5:
                cluster.crash(node, rng.choice((0, len(member.steps), rng.randint(0, 3))))
                self.crashes += 1
            else:
                member.slow = False
                cluster.sync(node)

    # -- the Byzantine validator -------------------------------------------------------------------

    def _send_byzantine_message(self) -> None:
        """Send some validators an arbitrary statement signed by the Byzantine validator, about any
        block in any view.
        """
        cluster, rng = self.cluster, self.rng
        byzantine = min(cluster.liars)
        views = [cluster.members[node].engine.status().view for node in cluster.honest]
        view = max(0, rng.choice(views) + rng.choice((-1, 0, 0, 0, 1)))
        blocks = sorted(
            name for link, name in cluster.block_names.items() if link in cluster.blocks
        )
        kind = rng.choice(BYZANTINE_MESSAGE_KINDS)
        if not blocks or (kind == "proposal" and rng.random() < 0.4):
            parents = [name for _, name in sorted(cluster.block_names.items())][-6:]
            parent = rng.choice(parents)
            links = {name: link for link, name in cluster.block_names.items()}
            parent_block = cluster.blocks.get(links[parent])
            self.lies += 1
            name = f"x{self.lies}"
            cluster.name(
                1 if parent_block is None else parent_block.height + 1, links[parent], name
            )
            blocks = [name]
        block = rng.choice(blocks[-8:])
        evidence = rng.choice(("nothing", f"prepared:{max(0, view - 1)}:{block}"))
        signers = "".join(chr(ord("A") + node) for node in cluster.ids if rng.random() < 0.8)
        args = [kind, f"view={view}", f"block={block}", f"shows={evidence}", f"from={signers}"]
        if kind == "new-view":
            args.append("liar-shows=nothing")
        try:
            data = byzantine_messages.build_message(cluster, byzantine, args, self.archive)
        except (InvariantViolation, KeyError):
            return  # the votes or view changes that this message needs do not exist
        self.lies += 1
        for node in cluster.honest:
            if rng.random() < 0.6:
                cluster.send_byzantine(byzantine, node, data)


def explore(engine: str, seed: int, epochs: int = EPOCHS) -> ExplorationStats:
    return Exploration(engine, seed).run(epochs)
