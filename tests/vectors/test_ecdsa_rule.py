"""Tests for the rule for payers' signatures (secp256k1, 64 bytes, low s), using the cases from
`odd_signatures`.
"""

from tallystick.network.wire.keys import check_spend_key, is_low_s, verify_spend
from tests.vectors.odd_signatures import odd_spends


def test_every_odd_signature_of_a_payer_gets_the_verdict_that_it_was_made_for() -> None:
    cases = list(odd_spends())
    wrong = [
        case.what
        for case in cases
        if verify_spend(case.key, case.message, case.signature) is not case.genuine
    ]
    assert wrong == []
    genuine = [case for case in cases if case.genuine]
    assert (len(genuine), len(cases)) == (66, 249)
    assert all(check_spend_key(case.key) and is_low_s(case.signature) for case in genuine)


def test_a_high_s_is_refused_for_being_high_alone() -> None:
    """The signature is otherwise valid. Normalizing s to the lower half of the order gives the
    accepted signature.
    """
    cases = {case.what: case for case in odd_spends()}
    high = [case for what, case in cases.items() if what.startswith("high s: ")]
    assert len(high) == 63
    for case in high:
        twin = cases[case.what.removeprefix("high s: ")]
        assert not is_low_s(case.signature)
        assert twin.signature[:32] == case.signature[:32]
        assert verify_spend(twin.key, twin.message, twin.signature)
