"""The interpreter for golden scenario files.

Each line is a command, and each paragraph is a scene. The scene's transcript follows `----`.

    engine pbft members=4 liars=D pipeline=2 entries=8 timeout=100
                                 the first line; asks=shown also scripts the rollback check
    submit A|all [n]             add pending transactions at these validators
    pay A|all bank=1 [n]         add n payments from this bank, each after all messages arrive
    censor A bank=2              as leader, A serves only this bank
    check-age A                  A looks at how long its oldest payment has waited
    deliver KIND… [from=] [to=] [block=]
                                 deliver matching messages in transit, or all without KIND
    settle                       deliver until no message is in transit
    lose KIND… [from=] [to=]     lose matching messages until `lose nothing`
    hold KIND… [from=] [to=]     delay matching messages until `hold nothing`
    drop [KIND…] [from=] [to=]   drop the matching messages that are in transit now
    again KIND… [from=] [to=] [WORD…]
                                 redeliver the last matching message
    tick MS / run MS             advance time; `run` also delivers messages
    wake A [until KIND]          advance time to A's next deadline, or until it sends KIND
    time-out ABC                 PBFT: wake each until it complains; they hear each other
    stand A                      Raft: advance A's time until it wins the pre-vote and campaigns
    cut A BC / heal              partition the two groups / restore all connections
    snapshot A / roll-back A     back up A's whole machine / restore the backup while A is down
    crash A [synced=n] / restart A / slow A / fast A / sync A [n]
    judge AB AGREE|REFUSE|DISAGREE|WAIT [block] / answer A
    fetching on|off / fetch A
    block X on b1 / say D to=AB KIND …
                                 a Byzantine validator's block and message (see `lies`)
    expect …                     see `expectations`

A scene that violates an invariant or the specification fails, regardless of its transcript.
"""

import re
from dataclasses import dataclass, field, replace
from pathlib import Path

from tallystick.consensus.engine_api import ValidateBlock, ValidationResult
from tallystick.network.wire.ids import NodeId
from tests.scenarios import byzantine_messages, expectations
from tests.scenarios.harness import (
    ROUNDS_MAX,
    TIMING,
    ConsensusHarness,
    InFlightMessage,
    InvariantViolation,
    OptionalValidationResult,
    require,
)
from tests.scenarios.transcript import NODE_LETTERS, format_message, format_node, format_nodes

SEPARATOR = "----"


@dataclass(frozen=True, slots=True)
class TranscriptEvent:
    """A sent message, or a local event at a validator if `to` is None."""

    sender: int
    to: tuple[int, ...] | None
    text: str


@dataclass(frozen=True, slots=True)
class MessageFilter:
    kinds: frozenset[str]
    senders: frozenset[int] | None
    receivers: frozenset[int] | None
    terms: tuple[str, ...]

    def matches(self, wire: InFlightMessage, text: str) -> bool:
        tokens = text.split()
        return (
            (not self.kinds or tokens[0] in self.kinds)
            and (self.senders is None or wire.sender in self.senders)
            and (self.receivers is None or wire.to in self.receivers)
            and all(word in tokens or word in _split_tokens(text) for word in self.terms)
        )


def _split_tokens(text: str) -> list[str]:
    """Split a message's text into words, including the block names in lists such as
    `entries=1:b2,1:b3`.
    """
    return re.split(r"[ =:,]", text)


def parse_nodes(text: str, harness: ConsensusHarness) -> list[NodeId]:
    if text == "all":
        return [node for node in harness.honest if harness.members[node].up]
    return [NodeId(NODE_LETTERS.index(node_letter)) for node_letter in text]


def parse_filter(tokens: list[str]) -> MessageFilter:
    kinds = frozenset(token for token in tokens if token[0].islower() and "=" not in token)
    endpoints = dict(token.split("=", 1) for token in tokens if token.startswith(("from=", "to=")))

    def parse_node_set(key: str) -> frozenset[int] | None:
        return (
            frozenset(NODE_LETTERS.index(node_letter) for node_letter in endpoints[key])
            if key in endpoints
            else None
        )

    kinds = frozenset(token for token in kinds if not _is_block(token))
    terms = [token for token in tokens if _is_block(token)]
    terms += [token for token in tokens if "=" in token and not token.startswith(("from=", "to="))]
    return MessageFilter(kinds, parse_node_set("from"), parse_node_set("to"), tuple(terms))


def _is_block(word: str) -> bool:
    """Return whether `word` names a block built by a validator (b1, b2, …). Blocks defined by the
    scenario use capitals.
    """
    return word[0] == "b" and word[1:].isdigit()


@dataclass
class Scenario:
    """One scenario file, with its header, its scenes, and the harness that runs them."""

    path: Path
    head: list[str] = field(default_factory=list)
    scenes: list[tuple[list[str], list[str]]] = field(default_factory=list)
    events: list[TranscriptEvent] = field(default_factory=list)
    archive: list[tuple[NodeId, NodeId | None, bytes]] = field(default_factory=list)
    drop_filters: list[MessageFilter] = field(default_factory=list)
    hold_filters: list[MessageFilter] = field(default_factory=list)
    validation_results: dict[tuple[NodeId, str], OptionalValidationResult] = field(
        default_factory=dict
    )

    @classmethod
    def read(cls, path: Path) -> "Scenario":
        scenario = cls(path)
        paragraphs = path.read_text("utf-8").strip().split("\n\n")
        for paragraph in paragraphs:
            lines = paragraph.splitlines()
            if all(line.startswith("#") for line in lines):
                scenario.head += [*lines, ""]
                continue
            separator_index = lines.index(SEPARATOR) if SEPARATOR in lines else len(lines)
            scenario.scenes.append((lines[:separator_index], lines[separator_index + 1 :]))
        require(bool(scenario.head), f"{path.name} does not say which bug it holds off")
        return scenario

    def run(self) -> str:
        """Run the scenario and return the file's text with this run's transcript. Raise an error if
        an expectation, an invariant or the specification is violated.
        """
        scenes = []
        for commands, _ in self.scenes:
            start = len(self.events)
            for line in commands:
                try:
                    self._run_command(line.split("#")[0].split())
                except AssertionError as error:
                    raise InvariantViolation(f"{self.path.name}: {line}: {error}") from error
            transcript_lines = format_transcript(self.events[start:])
            scenes.append(
                "\n".join(
                    [*commands, SEPARATOR, *transcript_lines] if transcript_lines else commands
                )
            )
        return "\n\n".join(["\n".join(self.head).rstrip(), *scenes]) + "\n"

    # -- commands ----------------------------------------------------------------------------------

    def _run_command(self, tokens: list[str]) -> None:
        if not tokens:
            return
        name, args = tokens[0], tokens[1:]
        command = getattr(self, f"do_{name.replace('-', '_')}", None)
        require(command is not None, f"there is no command {name!r}")
        command(args)  # type: ignore[misc]

    def do_engine(self, args: list[str]) -> None:
        options = dict(option.split("=") for option in args[1:])
        self.harness = ConsensusHarness(
            args[0],
            int(options.get("members", "4" if args[0] == "pbft" else "3")),
            pipeline=int(options.get("pipeline", "2")),
            byzantine_nodes=frozenset(
                NODE_LETTERS.index(node_letter) for node_letter in options.get("liars", "")
            ),
            entries_per_append=int(options.get("entries", "8")),
            timing=replace(TIMING, view_timeout_ms=int(options.get("timeout", "100"))),
            show_statement_requests=options.get("asks") == "shown",
        )
        self.harness.on_sent, self.harness.on_event = self._on_sent, self._record_local_event
        self.harness.get_validation_result = self._get_validation_result

    def do_submit(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.add_transactions(node, int(args[1]) if len(args) > 1 else 1)

    def do_pay(self, args: list[str]) -> None:
        bank = int(args[1].removeprefix("bank="))
        for _ in range(int(args[2]) if len(args) > 2 else 1):
            self.harness.pay(parse_nodes(args[0], self.harness), bank)
            if len(args) > 2:
                self.do_settle([])

    def do_check_age(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.check_age(node)

    def do_censor(self, args: list[str]) -> None:
        censor, bank = parse_nodes(args[0], self.harness)[0], int(args[1].removeprefix("bank="))
        self.harness.pools.censors[censor] = bank

    def do_deliver(self, args: list[str]) -> None:
        message_filter = parse_filter(args)
        matching = [
            wire
            for wire in self.harness.wires
            if message_filter.matches(wire, self.format_wire(wire))
        ]
        require(bool(matching), "nothing that fits is on its way")
        for wire in matching:
            if wire in self.harness.wires:
                self._deliver_or_drop(wire)

    def do_settle(self, _: list[str]) -> None:
        for _round in range(ROUNDS_MAX):
            deliverable = [wire for wire in self.harness.wires if not self._is_held(wire)]
            if not deliverable:
                return
            for wire in deliverable:
                if wire in self.harness.wires:
                    self._deliver_or_drop(wire)
        raise InvariantViolation("messages never end")

    def do_lose(self, args: list[str]) -> None:
        self.drop_filters = [] if args == ["nothing"] else [*self.drop_filters, parse_filter(args)]

    def do_hold(self, args: list[str]) -> None:
        self.hold_filters = [] if args == ["nothing"] else [*self.hold_filters, parse_filter(args)]

    def do_drop(self, args: list[str]) -> None:
        message_filter = parse_filter(args)
        for wire in list(self.harness.wires):
            if message_filter.matches(wire, self.format_wire(wire)):
                self.harness.wires.remove(wire)

    def do_again(self, args: list[str]) -> None:
        message_filter = parse_filter(args)
        for sender, to, data in reversed(self.archive):
            targets = self.harness.ids if to is None else (to,)
            for target in targets:
                wire = InFlightMessage(sender, target, data)
                if target != sender and message_filter.matches(wire, self.format_wire(wire)):
                    self._record_message(sender, (target,), f"again: {self.format_wire(wire)}")
                    self.harness.deliver(wire, keep=True)
                    return
        raise InvariantViolation("no such message was ever sent")

    def do_tick(self, args: list[str]) -> None:
        self.harness.tick(int(args[0]))

    def do_run(self, args: list[str]) -> None:
        for _ in range(int(args[0]) // 10):
            self.harness.tick(10)
            self.do_settle([])

    def do_wake(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self._wake_until(node, args[2] if len(args) > 1 else None)

    def do_time_out(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self._wake_until(node, "complaint")
        self.do_deliver(["complaint", f"to={args[0]}"])

    def _wake_until(self, node: NodeId, until: str | None) -> None:
        start = len(self.archive)
        for _ in range(40):
            self.harness.wake(node)
            sent_texts = [
                self.format_wire(InFlightMessage(sender, sender, data))
                for sender, _, data in self.archive[start:]
                if sender == node
            ]
            if until is None or any(text.split()[0] == until for text in sent_texts):
                return
        raise InvariantViolation(f"{format_node(node)} never says {until}")

    def do_stand(self, args: list[str]) -> None:
        """Advance a Raft validator's clock until it wins the pre-vote and becomes a candidate."""
        node, start = parse_nodes(args[0], self.harness)[0], len(self.archive)
        for _ in range(60):
            self.harness.wake(node)
            for wire in list(self.harness.wires):
                is_pre_vote = self.format_wire(wire).split()[0] in {"pre-vote?", "pre-vote"}
                if is_pre_vote and node in (wire.sender, wire.to) and not self._is_held(wire):
                    self._deliver_or_drop(wire)
            sent_texts = [
                self.format_wire(InFlightMessage(sender, sender, data))
                for sender, _, data in self.archive[start:]
                if sender == node
            ]
            if any(text.startswith("vote?") for text in sent_texts):
                return
        raise InvariantViolation(f"{format_node(node)} never stands")

    def do_cut(self, args: list[str]) -> None:
        left_nodes, right_nodes = (
            parse_nodes(args[0], self.harness),
            parse_nodes(args[1], self.harness),
        )
        pairs = {(a, b) for a in left_nodes for b in right_nodes} | {
            (b, a) for a in left_nodes for b in right_nodes
        }
        if "one-way" in args:
            pairs = {(a, b) for a in left_nodes for b in right_nodes}
        self.harness.set_partition({*self.harness.cut, *pairs})

    def do_heal(self, _: list[str]) -> None:
        self.harness.set_partition(set())

    def do_crash(self, args: list[str]) -> None:
        synced = int(args[1].removeprefix("synced=")) if len(args) > 1 else 0
        for node in parse_nodes(args[0], self.harness):
            self._record_local_event(node, "crashes")
            self.harness.crash(node, synced)

    def do_restart(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self._record_local_event(node, "restarts")
            self.harness.restart(node)

    def do_snapshot(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.snapshot(node)

    def do_roll_back(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self._record_local_event(node, "is set back to its snapshot")
            self.harness.roll_back(node)

    def do_slow(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.members[node].slow = True

    def do_fast(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.members[node].slow = False
            self.harness.sync(node)

    def do_sync(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.sync(node, int(args[1]) if len(args) > 1 else None)

    def do_judge(self, args: list[str]) -> None:
        verdict = None if args[1] == "WAIT" else ValidationResult[args[1]]
        for node in parse_nodes(args[0], self.harness):
            self.validation_results[node, args[2] if len(args) > 2 else "*"] = verdict

    def do_answer(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.answer(node)

    def do_fetching(self, args: list[str]) -> None:
        self.harness.auto_fetch = args[0] == "on"

    def do_fetch(self, args: list[str]) -> None:
        for node in parse_nodes(args[0], self.harness):
            self.harness.fetch(node)

    def do_block(self, args: list[str]) -> None:
        links_by_name = {name: link for link, name in self.harness.block_names.items()}
        parent = links_by_name[args[2]]
        parent_height = self.harness.blocks[parent].height if parent in self.harness.blocks else 0
        self.harness.name(parent_height + 1, parent, args[0])

    def do_say(self, args: list[str]) -> None:
        byzantine_node = NodeId(NODE_LETTERS.index(args[0]))
        data = byzantine_messages.build_message(
            self.harness, byzantine_node, args[2:], self.archive
        )
        for node in parse_nodes(args[1].removeprefix("to="), self.harness):
            self.harness.send_byzantine(byzantine_node, node, data)

    def do_expect(self, args: list[str]) -> None:
        expectations.check_expectation(
            self.harness, [(event.sender, event.text) for event in self.events], args
        )

    # -- events ------------------------------------------------------------------------------------

    def format_wire(self, wire: InFlightMessage) -> str:
        return format_message(self.harness.kind, wire.data, self.harness.block_names)

    def _is_held(self, wire: InFlightMessage) -> bool:
        return any(
            message_filter.matches(wire, self.format_wire(wire))
            for message_filter in self.hold_filters
        )

    def _deliver_or_drop(self, wire: InFlightMessage) -> None:
        if any(
            message_filter.matches(wire, self.format_wire(wire))
            for message_filter in self.drop_filters
        ):
            self.harness.wires.remove(wire)
        else:
            self.harness.deliver(wire)

    def _get_validation_result(
        self, node: NodeId, request: ValidateBlock
    ) -> OptionalValidationResult:
        name = self.harness.block_names.get(request.block.link, "?")
        default = self.validation_results.get((node, "*"), ValidationResult.AGREE)
        return self.validation_results.get((node, name), default)

    def _on_sent(self, sender: NodeId, to: NodeId | None, data: bytes) -> None:
        self.archive.append((sender, to, data))
        others = [node for node in self.harness.ids if node != sender]
        targets = tuple(others) if to is None else (to,)
        self._record_message(
            sender, targets, self.format_wire(InFlightMessage(sender, sender, data))
        )

    def _record_message(self, sender: int, to: tuple[int, ...], text: str) -> None:
        self.events.append(TranscriptEvent(sender, to, text))

    def _record_local_event(self, node: NodeId, text: str) -> None:
        self.events.append(TranscriptEvent(node, None, text))


def format_transcript(events: list[TranscriptEvent]) -> list[str]:
    """Return the transcript lines. Identical messages with several senders or recipients are merged
    into one line, at their first occurrence.
    """
    grouped: dict[tuple[str, bool], list[TranscriptEvent]] = {}
    for event in events:
        grouped.setdefault((event.text, event.to is None), []).append(event)
    lines = []
    for (text, is_local), group in grouped.items():
        senders = format_nodes({event.sender for event in group})
        if is_local:
            lines.append(f"{senders:<9} {text}")
            continue
        recipients = format_nodes({node for event in group for node in event.to or ()})
        lines.append(f"{senders + '>' + recipients:<9} {text}")
    return lines
