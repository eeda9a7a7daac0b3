"""Protocol upgrades as the governor sees them: valid signatures, missing validators, and fault
tolerance.
"""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.upgrade import required_ready_validators
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import Epoch, NodeId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.vote_signing import ready_message
from tallystick.wallet.core import approvals, tx_builder
from tallystick.wallet.core.signed_transaction import encode_signed
from tallystick.wallet.core.upgrade_readiness import (
    LEVEL_FEATURES,
    Readiness,
    ReadyAnswer,
    decode_readiness_file,
    encode_readiness_file,
    required_ready_count,
    to_readiness_responses,
    verify_readiness,
)
from tallystick.wallet.errors import NotSent, Unreachable
from tallystick.wallet.governance.upgrade_submission import PendingUpgradeFile
from tallystick.wallet.reads.node_reader import NodeStatus
from tallystick.wallet.reads.protocol_level import build_network_level
from tests.unit.wallet.networks import NOW_MS, SmallNetwork, small_network
from tests.unit.wallet.node_status import make_status

LEVEL_DIGEST = level_digest(LEVELS[2])
HALF_AN_HOUR_MS = 1_800_000


@pytest.fixture(scope="module")
def network() -> SmallNetwork:
    return small_network()


def sign_readiness(network: SmallNetwork, member: int, **overrides: Any) -> ReadyAnswer:
    """Return this validator's signed readiness response, with fields overridden by `overrides`."""
    fields: dict[str, Any] = {
        "level": 2,
        "meaning": LEVEL_DIGEST,
        "until_ms": NOW_MS + HALF_AN_HOUR_MS,
    }
    fields |= overrides
    message = ready_message(
        network.terms.chain, 0, fields["level"], fields["meaning"], fields["until_ms"]
    )
    signature = network.vote_keys[member].sign(message)
    return ReadyAnswer(
        member, fields["level"], fields["meaning"].hex(), fields["until_ms"], signature.hex()
    )


def check_readiness(
    network: SmallNetwork, *answers: ReadyAnswer, why: dict[int, str] | None = None
) -> Readiness:
    members = MemberSet.from_genesis(network.genesis)
    return verify_readiness(2, answers, members, network.terms.chain, 0, NOW_MS, why)


def test_upgrade_needs_all_four_validators(
    network: SmallNetwork,
) -> None:
    answers = [sign_readiness(network, member) for member in range(4)]
    three = check_readiness(network, *answers[:3], why={3: "no answer in time"})
    assert (three.enough, three.survives, dict(three.missing)) == (
        False,
        0,
        {3: "no answer in time"},
    )
    four = check_readiness(network, *answers)
    assert (four.enough, four.survives, dict(four.missing)) == (True, 1, {})
    assert four.meaning == LEVEL_DIGEST


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_required_number_of_ready_validators_matches_ledger(engine: Any) -> None:
    for count in range(1, 65):
        members = MemberSet(
            Epoch(0), {NodeId(node_id): bytes([node_id]) for node_id in range(count)}, engine
        )
        assert required_ready_count(members) == required_ready_validators(members)


def test_invalid_signatures_are_excluded_with_reason(network: SmallNetwork) -> None:
    valid = sign_readiness(network, 0)
    for invalid, reason in (
        (replace(sign_readiness(network, 1), signature=valid.signature), "signature is invalid"),
        (replace(sign_readiness(network, 1), signature="00"), "signature is invalid"),
        (sign_readiness(network, 1, until_ms=NOW_MS), "has expired"),
        (sign_readiness(network, 1, level=3), "for level 3"),
    ):
        result = check_readiness(network, valid, invalid)
        assert [entry.member for entry in result.ready] == [0]
        assert reason in result.missing[1]
    non_member = replace(valid, member=9)
    assert 9 not in check_readiness(network, non_member).missing


def test_signature_for_different_level_definition_counts_as_missing(
    network: SmallNetwork,
) -> None:
    answers = [sign_readiness(network, member) for member in range(3)]
    result = check_readiness(network, *answers, sign_readiness(network, 3, meaning=bytes(32)))
    assert len(result.ready) == 3
    assert "defines level 2 differently" in result.missing[3]


def test_signature_with_later_expiry_is_preferred(
    network: SmallNetwork,
) -> None:
    long_lived, short_lived = (
        sign_readiness(network, 0),
        sign_readiness(network, 0, until_ms=NOW_MS + 1),
    )
    for answers in ((long_lived, short_lived), (short_lived, long_lived)):
        assert check_readiness(network, *answers).until_ms == NOW_MS + HALF_AN_HOUR_MS


def test_readiness_file_round_trips(network: SmallNetwork) -> None:
    answers = tuple(sign_readiness(network, member) for member in range(4))
    decoded = decode_readiness_file(
        encode_readiness_file(to_readiness_responses(check_readiness(network, *answers)))
    )
    assert decoded == answers
    for malformed in (b"", b"[]", b'{"format": "tallystick/approval"}', b"\xff"):
        with pytest.raises(NotSent, match="not a file written by `network level ready`"):
            decode_readiness_file(malformed)


def test_upgrade_deadline_is_capped_by_signature_expiry(network: SmallNetwork) -> None:
    until_ms = NOW_MS + 5_000
    answers = [sign_readiness(network, member, until_ms=until_ms) for member in range(4)]
    fields: dict[str, Any] = {
        "account": network.accounts[0],
        "id": PaymentId(bytes(32)),
        "now_ms": NOW_MS,
    }
    upgrade = tx_builder.build_protocol_upgrade(
        network.terms, ready=check_readiness(network, *answers), **fields
    )
    assert (upgrade.level, upgrade.meaning, upgrade.valid_until_ms) == (2, LEVEL_DIGEST, until_ms)
    with pytest.raises(NotSent) as exc_info:
        tx_builder.build_protocol_upgrade(
            network.terms, ready=check_readiness(network, *answers[:3]), **fields
        )
    assert exc_info.value.reason is RejectReason.TOO_FEW_READY


def test_pending_upgrade_is_saved_for_resending(
    network: SmallNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Validators that downgrade may have deleted the upgrade transaction while still being bound to
    its block.
    """
    monkeypatch.chdir(tmp_path)
    answers = [sign_readiness(network, member) for member in range(4)]
    fields: dict[str, Any] = {
        "account": network.accounts[0],
        "id": PaymentId(bytes(32)),
        "now_ms": NOW_MS,
    }
    unsigned = tx_builder.build_protocol_upgrade(
        network.terms, ready=check_readiness(network, *answers), **fields
    )
    signed_upgrade = encode_signed(
        approvals.sign_transaction(unsigned, network.digester.digest(unsigned), network.signers[0]),
        network.digester,
    )
    pending_file = PendingUpgradeFile(2, network.digester, pytest.fail)
    pending_file.write(signed_upgrade)
    (file,) = tmp_path.glob("raise-2-*.json")
    restored = approvals.build_signed_transaction(
        approvals.from_bytes(file.read_bytes(), network.digester)
    )
    assert encode(restored) == signed_upgrade.raw
    pending_file.delete()
    assert not file.exists()


def test_every_level_has_feature_description() -> None:
    assert set(LEVEL_FEATURES) == set(LEVELS) - {1}


def test_nodes_that_support_level_are_reported_in_mixed_version_network(
    network: SmallNetwork,
) -> None:
    new_release = {"level_newest": 11}
    unreachable = NodeStatus("node-3", "", None, Unreachable("no answer"), None)
    nodes = [
        make_status(0, **new_release),
        make_status(1, **new_release),
        make_status(2),
        unreachable,
        make_status(1000, role="observer"),
    ]
    level = build_network_level(nodes, MemberSet.from_genesis(network.genesis))
    assert (level.level, level.newest, level.wanted, level.survives(11)) == (10, 11, 4, 0)
    assert [node.name for node in level.knowing(11)] == ["node-0", "node-1"]
    assert [node.knows for node in level.nodes] == [11, 11, 10, 0, 10]


def test_one_malicious_node_cannot_change_reported_level(network: SmallNetwork) -> None:
    members = MemberSet.from_genesis(network.genesis)
    malicious = make_status(3, level=9)
    assert (
        build_network_level(
            [*(make_status(node_id, level=2) for node_id in range(3)), malicious], members
        ).level
        == 2
    )
