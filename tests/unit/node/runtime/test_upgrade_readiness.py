"""Tests that a validator signs readiness for higher protocol levels, and never signs two
conflicting statements.
"""

from pathlib import Path

import msgspec
import pytest

from tallystick.contracts.deadlines import READY_MS_MAX
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.vote_signing import ready_message
from tallystick.node.runtime.upgrade_readiness import FILE, ReadinessSigner, ReadinessStatement
from tests.sim.crypto import Signer
from tests.unit.node.core.upgrade_cluster import UpgradeCluster


class RealSigner(Signer):
    """A signer that produces real signatures, which the contracts can verify."""

    def sign(self, message: bytes) -> bytes:
        return self.keys.sign_with_real_key(self.node, message)


def make_readiness_signer(replicas: UpgradeCluster, folder: Path, node: int = 1) -> ReadinessSigner:
    return ReadinessSigner(
        RealSigner(replicas.get_node(node).node, replicas.keys),
        replicas.get_replica(node).ledger,
        folder,
    )


def test_readiness_signature_verifies_for_upgrade(tmp_path: Path) -> None:
    replicas = UpgradeCluster()
    ledger = replicas.get_replica(1).ledger
    statement = make_readiness_signer(replicas, tmp_path).sign_readiness(2)
    message = ready_message(ledger.chain, 0, 2, level_digest(LEVELS[2]), statement.until_ms)
    assert (statement.member, statement.until_ms) == (1, ledger.time_ms + READY_MS_MAX)
    assert verify_vote(replicas.keys.public[1], message, statement.signature)


def test_readiness_is_signed_only_for_higher_supported_level(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replicas = UpgradeCluster()
    assert replicas.measure_finality_ms(replicas.submit(0, replicas.build_upgrade())) is not None
    replicas.advance_time(1_000)
    for later_level in [level for level in LEVELS if level > 2]:
        monkeypatch.delitem(LEVELS, later_level)
    for level, message in ((2, "the next level is 3"), (3, "install a newer release")):
        with pytest.raises(Refused, match=message) as caught:
            make_readiness_signer(replicas, tmp_path).sign_readiness(level)
        assert caught.value.reason is RejectReason.WRONG_LEVEL


def test_conflicting_readiness_is_refused_until_expiry(tmp_path: Path) -> None:
    replicas = UpgradeCluster()
    ledger = replicas.get_replica(1).ledger
    earlier_statement = ReadinessStatement(2, "77" * 32, ledger.time_ms + 30_000)
    (tmp_path / FILE).write_bytes(msgspec.json.encode(earlier_statement))
    with pytest.raises(Refused, match="Try again in 1 minutes"):
        make_readiness_signer(replicas, tmp_path).sign_readiness(2)
    replicas.advance_time(32_000)
    assert make_readiness_signer(replicas, tmp_path).sign_readiness(2).member == 1
    # repeating the same statement is allowed
    assert make_readiness_signer(replicas, tmp_path).sign_readiness(2).member == 1


def test_conflicting_readiness_is_still_refused_after_signing_other_levels(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    signer = make_readiness_signer(UpgradeCluster(), tmp_path)
    for level in (3, 4, 2):
        signer.sign_readiness(level)
    # Earlier releases read only the outer statement, which must be the next level's.
    assert msgspec.json.decode((tmp_path / FILE).read_bytes())["level"] == 2
    monkeypatch.setitem(LEVELS, 3, msgspec.structs.replace(LEVELS[3], golden="00"))
    with pytest.raises(Refused, match="defines that level differently"):
        signer.sign_readiness(3)
    assert signer.sign_readiness(4).member == 1
