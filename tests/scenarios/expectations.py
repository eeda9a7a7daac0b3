"""Checks the `expect` lines that end a scenario. A transcript alone only records what happened.

expect ledger ABC b1 b2          each of these validators has exactly these final blocks
expect ledger D nothing          the validator has no final block
expect begins ABC b1             each ledger starts with these blocks
expect height 3 ABCD
expect agreement
expect said A commit view=1 b2   one of these validators sent a message with all these words
expect never AB prepare X        none of them ever sent such a message
expect told A guard-refused      this event occurred there (final, alarm, halts, leader, …)
expect view 1 AB [open|left]
expect leader A [term=2]
expect log A b1 b2               Raft: the log, from its start
expect commit A 1                Raft: the commit index
expect match A B 2               Raft: the match index
expect judged A b1 aged|fresh    whether the block's last validation checked its timestamp
"""

from typing import Any

from tallystick.consensus.raft.engine import Raft
from tests.scenarios.harness import ConsensusHarness, InvariantViolation, Member, require
from tests.scenarios.transcript import NODE_LETTERS, format_node

EventLog = list[tuple[int, str]]


def check_expectation(harness: ConsensusHarness, events: EventLog, tokens: list[str]) -> None:
    name, *args = tokens
    match name:
        case "agreement":
            _check_agreement(harness)
        case "height":
            for member in _select_members(harness, args[1]):
                height = len(member.final)
                require(height == int(args[0]), f"{format_node(member.node)} stands at {height}")
        case "begins":
            for member in _select_members(harness, args[0]):
                block_names = [harness.block_names[block.link] for block in member.final]
                require(
                    block_names[: len(args) - 1] == args[1:],
                    f"{format_node(member.node)}: {block_names}",
                )
        case "ledger":
            expected = [] if args[1:] == ["nothing"] else args[1:]
            for member in _select_members(harness, args[0]):
                block_names = [harness.block_names[block.link] for block in member.final]
                require(block_names == expected, f"{format_node(member.node)} has {block_names}")
        case "said" | "told":
            require(_has_matching_event(events, args), f"nobody of {args[0]} ever did")
        case "never":
            require(not _has_matching_event(events, args), f"somebody of {args[0]} did")
        case "view":
            for member in _select_members(harness, args[1]):
                status = member.engine.status()
                require(
                    status.view == int(args[0]), f"{format_node(member.node)}: view {status.view}"
                )
                if len(args) > 2:
                    require(status.active == (args[2] == "open"), f"open: {status.active}")
        case "leader":
            _check_leader(harness, args)
        case "log" | "commit" | "match":
            _check_raft_log(harness, name, args)
        case "judged":
            for member in _select_members(harness, args[0]):
                validations = [
                    validation
                    for validation in member.judged
                    if harness.block_names[validation.block.link] == args[1]
                ]
                require(bool(validations), f"{args[1]} was never judged")
                require(
                    validations[-1].fresh == (args[2] == "fresh"), f"fresh: {validations[-1].fresh}"
                )
        case _:
            raise InvariantViolation(f"there is no expectation {name!r}")


def _select_members(harness: ConsensusHarness, node_letters: str) -> list[Member]:
    return [
        harness.members[harness.ids[NODE_LETTERS.index(node_letter)]]
        for node_letter in node_letters
    ]


def _has_matching_event(events: EventLog, args: list[str]) -> bool:
    senders = {NODE_LETTERS.index(node_letter) for node_letter in args[0]}
    return any(
        sender in senders and all(word in text.split() for word in args[1:])
        for sender, text in events
    )


def _check_agreement(harness: ConsensusHarness) -> None:
    chains = [[block.link for block in harness.members[node].final] for node in harness.honest]
    longest = max(chains, key=len)
    require(all(longest[: len(chain)] == chain for chain in chains), "ledgers differ")


def _check_leader(harness: ConsensusHarness, args: list[str]) -> None:
    leaders = [
        format_node(node)
        for node in harness.honest
        if harness.members[node].up and _get_raft_state(harness.members[node]).is_leader
    ]
    if args[0] == "nobody":
        return require(not leaders, f"{leaders} lead")
    require(args[0] in leaders, f"{leaders} lead")
    if len(args) > 1:
        term = _select_members(harness, args[0])[0].engine.status().view
        require(f"term={term}" == args[1], f"in term {term}")
    return None


def _check_raft_log(harness: ConsensusHarness, name: str, args: list[str]) -> None:
    for member in _select_members(harness, args[0]):
        state = _get_raft_state(member)
        if name == "commit":
            require(state.commit_index == int(args[1]), f"committed is {state.commit_index}")
        elif name == "match":
            for other in _select_members(harness, args[1]):
                match = state.progress[other.node].match
                require(match == int(args[2]), f"match is {match}")
        else:
            names = [harness.block_names[entry.block.link] for entry in state.log.entries]
            require(names == args[1:], f"{format_node(member.node)}'s log is {names}")


def _get_raft_state(member: Member) -> Any:
    engine: Any = member.engine
    if not isinstance(engine, Raft):
        raise InvariantViolation("only Raft has a log, a leader's term and match indexes")
    return engine._state
