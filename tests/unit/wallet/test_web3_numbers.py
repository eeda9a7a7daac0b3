"""Nonces from `get_transaction_count` are unique across callers and despite clock changes."""

from concurrent.futures import ThreadPoolExecutor

from tallystick.wallet.web3.nonces import new_nonce


def test_no_number_is_given_twice_and_each_is_larger() -> None:
    with ThreadPoolExecutor(8) as threads:
        found = list(threads.map(new_nonce, [lambda: 1_800_000_000_000] * 2_000))
    assert len(set(found)) == 2_000
    clocks = (lambda: 1_800_000_000_001, lambda: 5, lambda: 4)
    one_after_the_other = [new_nonce(clock) for clock in clocks]
    assert sorted(one_after_the_other) == one_after_the_other
    assert max(found) < one_after_the_other[0] < 2**63  # fits a database integer
