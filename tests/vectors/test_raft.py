"""Tests Raft's quorum arithmetic against etcd-io/raft test data: 78 vote and commit index tables
and 6 configuration change scripts.
"""

import json
import re
from pathlib import Path
from typing import Any

from tallystick.consensus.raft.membership import (
    Change,
    ChangeRefused,
    Configuration,
    Step,
    apply_simple_change,
    enter_joint,
    leave_joint,
)
from tallystick.consensus.raft.quorums import Tally, joint_committed_index, tally_joint_votes
from tallystick.network.wire.ids import NodeId

TALLIES = {"VoteWon": Tally.WON, "VotePending": Tally.PENDING, "VoteLost": Tally.LOST}
STEPS = {"v": Step.VOTER, "l": Step.LEARNER, "r": Step.REMOVE}


def test_quorum_tables_match_etcd(shared_vectors: Path) -> None:
    cases: list[dict[str, Any]] = json.loads((shared_vectors / "raft" / "quorum.json").read_text())
    votes = indexes = 0
    for case in cases:
        voters, outgoing = case["voters"], case["voters_outgoing"] or []
        if case["op"] == "vote":
            all_votes = {int(node): _parse_vote(vote) for node, vote in case["votes"].items()}
            cast_votes = {node: vote for node, vote in all_votes.items() if vote is not None}
            assert tally_joint_votes(voters, outgoing, cast_votes) is TALLIES[case["expected"]], (
                case
            )
            votes += 1
        else:
            acked = {int(node): int(index) for node, index in case["acked_index"].items()}
            expected = None if case["expected"] == "infinity" else case["expected"]
            assert joint_committed_index(voters, outgoing, acked) == expected, case
            indexes += 1
    assert (votes, indexes) == (38, 40)


def _parse_vote(vote: Any) -> bool | None:
    return {True: True, False: False, "y": True, "n": False}.get(vote)


def test_configuration_changes_match_etcd(shared_vectors: Path) -> None:
    refused_count = changed_count = 0
    files = sorted((shared_vectors / "raft" / "confchange").glob("*.txt"))
    for path in files:
        configuration = Configuration(frozenset())
        for command, expected in _parse_blocks(path.read_text()):
            try:
                configuration = _apply_command(configuration, command)
            except ChangeRefused:
                assert not expected.startswith("voters="), (path.name, command, expected)
                refused_count += 1
            else:
                assert _format_configuration(configuration) == expected, (path.name, command)
                changed_count += 1
    assert (len(files), changed_count, refused_count) == (6, 24, 17)


def _parse_blocks(text: str) -> list[tuple[list[str], str]]:
    """Return (directive with its input tokens, first line of expected output) for each test
    block.
    """
    lines = "\n".join(line for line in text.splitlines() if not line.startswith("#"))
    blocks = [block.strip() for block in re.split(r"\n\s*\n", lines) if "----" in block]
    cases = []
    for block in blocks:
        command, output = block.split("----")
        cases.append((command.split(), output.strip().splitlines()[0]))
    return cases


def _apply_command(configuration: Configuration, command: list[str]) -> Configuration:
    name, tokens = command[0], [token for token in command[1:] if "=" not in token]
    # etcd uses node 0 to mean "no node". Here 0 is a normal id, so the scripts' zeros are skipped.
    changes = [
        Change(STEPS[token[0]], NodeId(int(token[1:]))) for token in tokens if token[1:] != "0"
    ]
    if name == "simple":
        return apply_simple_change(configuration, changes)
    if name == "enter-joint":
        return enter_joint(configuration, changes, "autoleave=true" in command)
    return leave_joint(configuration)


def _format_configuration(configuration: Configuration) -> str:
    """Format a configuration as etcd does."""

    def format_nodes(nodes: frozenset[NodeId]) -> str:
        return "(" + " ".join(str(node) for node in sorted(nodes)) + ")"

    text = f"voters={format_nodes(configuration.voters)}"
    if configuration.outgoing is not None:
        text += f"&&{format_nodes(configuration.outgoing)}"
    if configuration.learners:
        text += f" learners={format_nodes(configuration.learners)}"
    if configuration.learners_next:
        text += f" learners_next={format_nodes(configuration.learners_next)}"
    return text + (" autoleave" if configuration.auto_leave else "")
