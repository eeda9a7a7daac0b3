"""Nonces from `get_transaction_count` are unique across callers and despite clock changes."""

from concurrent.futures import ThreadPoolExecutor

from tallystick.wallet.web3.nonces import new_nonce


def test_nonces_are_unique_and_increasing() -> None:
    with ThreadPoolExecutor(8) as pool:
        nonces = list(pool.map(new_nonce, [lambda: 1_800_000_000_000] * 2_000))
    assert len(set(nonces)) == 2_000
    clocks = (lambda: 1_800_000_000_001, lambda: 5, lambda: 4)
    sequential = [new_nonce(clock) for clock in clocks]
    assert sorted(sequential) == sequential
    assert max(nonces) < sequential[0] < 2**63  # fits a database integer
