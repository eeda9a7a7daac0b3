"""Protocol upgrades as the governor sees them: valid signatures, missing validators, and fault
tolerance.
"""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.upgrade import ready_count_required
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import Epoch, NodeId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.vote_signing import ready_message
from tallystick.wallet.cli.protocol_upgrade import PendingUpgradeFile
from tallystick.wallet.core import approvals, tx_builder
from tallystick.wallet.core.signed_transaction import seal
from tallystick.wallet.core.upgrade_readiness import (
    LEVEL_FEATURES,
    Readiness,
    ReadyAnswer,
    answers_of,
    from_bytes,
    readiness,
    to_bytes,
    wanted_of,
)
from tallystick.wallet.errors import NotSent, Unreachable
from tallystick.wallet.reads.node_reader import NodeStatus
from tallystick.wallet.reads.protocol_level import network_level
from tallystick.wallet.transport.responses import StatusAnswer
from tests.unit.wallet.networks import NOW_MS, SmallNetwork, small_network

MEANING = level_digest(LEVELS[2])
HALF_AN_HOUR_MS = 1_800_000


@pytest.fixture(scope="module")
def network() -> SmallNetwork:
    return small_network()


def signed(network: SmallNetwork, member: int, **own: Any) -> ReadyAnswer:
    """Return this validator's signed readiness response, with fields overridden by `own`."""
    said: dict[str, Any] = {"level": 2, "meaning": MEANING, "until_ms": NOW_MS + HALF_AN_HOUR_MS}
    said |= own
    message = ready_message(
        network.terms.chain, 0, said["level"], said["meaning"], said["until_ms"]
    )
    signature = network.vote_keys[member].sign(message)
    return ReadyAnswer(
        member, said["level"], said["meaning"].hex(), said["until_ms"], signature.hex()
    )


def found(network: SmallNetwork, *answers: ReadyAnswer, why: dict[int, str] | None = None) -> Readiness:  # fmt: skip
    members = MemberSet.from_genesis(network.genesis)
    return readiness(2, answers, members, network.terms.chain, 0, NOW_MS, why)


def test_all_four_members_are_needed_so_that_the_network_survives_a_failure_afterwards(
    network: SmallNetwork,
) -> None:
    answers = [signed(network, member) for member in range(4)]
    three = found(network, *answers[:3], why={3: "no answer in time"})
    assert (three.enough, three.survives, dict(three.missing)) == (False, 0, {3: "no answer in time"})  # fmt: skip
    four = found(network, *answers)
    assert (four.enough, four.survives, dict(four.missing)) == (True, 1, {})
    assert four.meaning == MEANING


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_the_wallet_wants_as_many_as_the_ledger(engine: Any) -> None:
    for count in range(1, 65):
        members = MemberSet(Epoch(0), {NodeId(each): bytes([each]) for each in range(count)}, engine)  # fmt: skip
        assert wanted_of(members) == ready_count_required(members)


def test_what_the_ledger_would_not_count_is_left_out_and_named(network: SmallNetwork) -> None:
    good = signed(network, 0)
    for bad, why in (
        (replace(signed(network, 1), signature=good.signature), "signature is invalid"),
        (replace(signed(network, 1), signature="00"), "signature is invalid"),
        (signed(network, 1, until_ms=NOW_MS), "has expired"),
        (signed(network, 1, level=3), "for level 3"),
    ):
        kept = found(network, good, bad)
        assert [each.member for each in kept.ready] == [0]
        assert why in kept.missing[1]
    stranger = replace(good, member=9)
    assert 9 not in found(network, stranger).missing


def test_a_member_whose_release_means_something_else_by_the_level_is_missing(
    network: SmallNetwork,
) -> None:
    answers = [signed(network, member) for member in range(3)]
    kept = found(network, *answers, signed(network, 3, meaning=bytes(32)))
    assert len(kept.ready) == 3
    assert "defines level 2 differently" in kept.missing[3]


def test_of_two_signatures_of_one_member_the_one_that_lasts_longer_counts(
    network: SmallNetwork,
) -> None:
    late, soon = signed(network, 0), signed(network, 0, until_ms=NOW_MS + 1)
    for answers in ((late, soon), (soon, late)):
        assert found(network, *answers).until_ms == NOW_MS + HALF_AN_HOUR_MS


def test_signatures_travel_in_a_file(network: SmallNetwork) -> None:
    answers = tuple(signed(network, member) for member in range(4))
    kept = from_bytes(to_bytes(answers_of(found(network, *answers))))
    assert kept == answers
    for broken in (b"", b"[]", b'{"format": "tallystick/approval"}', b"\xff"):
        with pytest.raises(NotSent, match="not a file written by `network level ready`"):
            from_bytes(broken)


def test_a_raise_is_valid_for_no_longer_than_what_the_members_signed(network: SmallNetwork) -> None:
    until_ms = NOW_MS + 5_000
    answers = [signed(network, member, until_ms=until_ms) for member in range(4)]
    names: dict[str, Any] = {
        "account": network.accounts[0],
        "id": PaymentId(bytes(32)),
        "now_ms": NOW_MS,
    }
    made = tx_builder.raise_level(network.terms, ready=found(network, *answers), **names)
    assert (made.level, made.meaning, made.valid_until_ms) == (2, MEANING, until_ms)
    with pytest.raises(NotSent) as refused:
        tx_builder.raise_level(network.terms, ready=found(network, *answers[:3]), **names)
    assert refused.value.reason is RejectReason.TOO_FEW_READY


def test_a_raise_whose_end_is_not_known_lies_in_a_file_that_can_be_sent_again(
    network: SmallNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Validators that downgrade may have deleted the upgrade transaction while still being bound to
    its block.
    """
    monkeypatch.chdir(tmp_path)
    answers = [signed(network, member) for member in range(4)]
    names: dict[str, Any] = {"account": network.accounts[0], "id": PaymentId(bytes(32)), "now_ms": NOW_MS}  # fmt: skip
    bare = tx_builder.raise_level(network.terms, ready=found(network, *answers), **names)
    sealed = seal(approvals.signed_by(bare, network.digester.digest(bare), network.signers[0]), network.digester)  # fmt: skip
    kept = PendingUpgradeFile(2, network.digester)
    kept.write(sealed)
    (file,) = tmp_path.glob("raise-2-*.json")
    again = approvals.finished(approvals.from_bytes(file.read_bytes(), network.digester))
    assert encode(again) == sealed.raw
    kept.drop()
    assert not file.exists()


def test_every_level_is_told_in_words() -> None:
    assert set(LEVEL_FEATURES) == set(LEVELS) - {1}


def status(node: int, **own: Any) -> NodeStatus:
    fields: dict[str, Any] = {
        "network": "small",
        "genesis_hash": "",
        "node": node,
        "role": "member",
        "engine": "pbft",
        "epoch": 0,
        "view": 0,
        "leader": 0,
        "height": 1,
        "link": "",
        "state_root": "",
        "block_time_ms": 0,
        "pool_size": 0,
        "in_flight": 0,
        "peers_up": (),
        "halted": None,
        "ready": True,
    }
    return NodeStatus(f"node-{node}", "", StatusAnswer(**fields | own), None, 0)


def test_a_network_of_two_releases_names_those_that_would_stop(network: SmallNetwork) -> None:
    new = {"release": "0.2.0", "level_newest": 2}
    silent = NodeStatus("node-3", "", None, Unreachable("no answer"), None)
    nodes = [status(0, **new), status(1, **new), status(2), silent, status(1000, role="observer")]
    level = network_level(nodes, MemberSet.from_genesis(network.genesis))
    assert (level.level, level.newest, level.wanted, level.survives(2)) == (1, 2, 4, 0)
    assert [each.name for each in level.knowing(2)] == ["node-0", "node-1"]
    assert [each.knows for each in level.nodes] == [2, 2, 1, 0, 1]


def test_one_lying_node_does_not_change_the_level_that_is_shown(network: SmallNetwork) -> None:
    members = MemberSet.from_genesis(network.genesis)
    liar = status(3, level=9)
    assert network_level([*(status(each, level=2) for each in range(3)), liar], members).level == 2
