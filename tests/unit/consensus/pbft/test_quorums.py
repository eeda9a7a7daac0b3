"""Tests that, for every network size, any two quorums share an honest validator and the honest
validators alone form a quorum.
"""

import pytest

from tallystick.network.proofs.quorum_certificates import max_byzantine_faults, pbft_quorum_size


@pytest.mark.parametrize("members", range(4, 200))
def test_any_two_quorums_share_an_honest_validator(members: int) -> None:
    quorum, faults = pbft_quorum_size(members), max_byzantine_faults(members)
    assert 3 * faults < members <= 3 * faults + 3
    overlap = 2 * quorum - members
    assert overlap > faults, "two quorums may share none but arbitrary members"
    assert quorum <= members - faults, "the arbitrary ones could stop the network by silence"
    assert 2 * (quorum - 1) - members <= faults, "a smaller quorum would do"


def test_quorum_of_five_validators_is_larger_than_2f_plus_1() -> None:
    """{a,b,c} and {c,d,e} overlap only in c, which may be the Byzantine validator."""
    assert 2 * max_byzantine_faults(5) + 1 == 3
    assert pbft_quorum_size(5) == 4


def test_fewer_than_four_validators_tolerate_no_faults() -> None:
    assert [(pbft_quorum_size(n), max_byzantine_faults(n)) for n in (1, 2, 3)] == [
        (1, 0),
        (2, 0),
        (2, 0),
    ]
