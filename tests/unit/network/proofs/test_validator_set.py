"""Tests for validator sets and quorum sizes."""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.quorum_certificates import max_byzantine_faults, pbft_quorum_size
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.bounds import MEMBERS_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch
from tests.unit.network.wire.examples import genesis


def test_genesis_validators_form_epoch_zero() -> None:
    members = MemberSet.from_genesis(genesis())
    assert (members.epoch, members.ids, members.quorum, members.faults) == (0, (0, 1, 2, 3), 3, 1)
    assert len(members) == 4
    assert 3 in members
    assert 4 not in members
    assert members.vote_keys[members.ids[2]] == genesis().members[2].vote_key


def test_quorums_intersect_and_honest_validators_form_quorum() -> None:
    for count in range(1, MEMBERS_MAX + 1):
        quorum, faults = pbft_quorum_size(count), max_byzantine_faults(count)
        assert 2 * quorum - count > faults
        assert count - faults >= quorum
        assert quorum == -(-2 * count // 3)


def test_duplicate_or_empty_validator_set_is_refused() -> None:
    document = genesis()
    first, second = document.members[:2]
    for duplicate in (replace(second, id=first.id), replace(second, vote_key=first.vote_key)):
        with pytest.raises(Refused, match="two members share"):
            MemberSet.from_genesis(replace(document, members=(first, duplicate)))
    with pytest.raises(Refused, match="validator set is empty"):
        MemberSet(Epoch(0), {})
