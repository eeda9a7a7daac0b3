"""Tests for the rule for payers' signatures (secp256k1, 64 bytes, low s), using the cases from
`odd_signatures`.
"""

from tallystick.network.wire.keys import is_low_s, is_valid_spend_key, verify_spend_signature
from tests.vectors.odd_signatures import spend_edge_cases


def test_edge_case_payer_signatures_verify_as_expected() -> None:
    cases = list(spend_edge_cases())
    mismatches = [
        case.what
        for case in cases
        if verify_spend_signature(case.key, case.message, case.signature) is not case.is_valid
    ]
    assert mismatches == []
    genuine = [case for case in cases if case.is_valid]
    assert (len(genuine), len(cases)) == (66, 249)
    assert all(is_valid_spend_key(case.key) and is_low_s(case.signature) for case in genuine)


def test_signature_is_rejected_only_because_of_high_s() -> None:
    """The signature is otherwise valid. Normalizing s to the lower half of the order gives the
    accepted signature.
    """
    cases = {case.what: case for case in spend_edge_cases()}
    high_s_cases = [
        case for description, case in cases.items() if description.startswith("high s: ")
    ]
    assert len(high_s_cases) == 63
    for case in high_s_cases:
        low_s_case = cases[case.what.removeprefix("high s: ")]
        assert not is_low_s(case.signature)
        assert low_s_case.signature[:32] == case.signature[:32]
        assert verify_spend_signature(low_s_case.key, low_s_case.message, low_s_case.signature)
