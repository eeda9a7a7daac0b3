"""Tests that an account's proof reveals nothing about neighbouring accounts: neither their balances
nor whether a balance has returned to an earlier value.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.state import account_key
from tallystick.network.proofs.state_map import blind_of, leaf_hash
from tallystick.network.proofs.state_proof import STATE_PROOF
from tallystick.network.wire.digest import ZERO
from tests.unit.node.core.lab import Lab

READER, PAYER, CREDITOR = range(3)


def shown(lab: Lab) -> bytes:
    """Return the encoded proof for the reader's account, as a node would send it."""
    return STATE_PROOF.encode(lab.core(0).reader.proven(account_key(lab.root(READER))).state)


@settings(max_examples=20, deadline=None)
@given(st.integers(1, 1_000))
def test_a_proof_about_one_account_tells_nothing_of_its_neighbours_values(amount: int) -> None:
    lab = Lab(1)
    for bank in (PAYER, CREDITOR):
        lab.submit(0, lab.issue(bank, 5_000))
    ledger = lab.core(0).ledger
    before = {bank: ledger.state.accounts.row(lab.root(bank)) for bank in (PAYER, CREDITOR)}
    lab.submit(0, lab.pay(PAYER, CREDITOR, amount))
    own = ledger.state.accounts.row(lab.root(READER))
    assert own is not None
    proof = shown(lab)
    for bank in (PAYER, CREDITOR):
        row = ledger.state.accounts.row(lab.root(bank))
        assert row is not None
        height, seed, value = row.height, row.seed, row.value
        key = account_key(lab.root(bank))
        # the neighbour's leaf is in the proof
        assert leaf_hash(key, value, blind_of(seed, height)) in proof
        assert not any(secret in proof for secret in (value, seed, blind_of(seed, height)))
        # A correct guess of the value cannot be confirmed without the seed, and no known value can
        # replace the seed.
        known = (ZERO, *(blind_of(own.seed, at) for at in range(ledger.height + 1)))
        assert not any(leaf_hash(key, value, blind) in proof for blind in known)
        assert before[bank] != row


def test_a_balance_that_comes_back_is_not_recognised() -> None:
    """After a payment and a refund, the payer has the same balance but a different leaf."""
    lab = Lab(1)
    for bank in (PAYER, CREDITOR):
        lab.submit(0, lab.issue(bank, 5_000))
    ledger, payer = lab.core(0).ledger, lab.root(PAYER)
    first = ledger.state.accounts.row(payer)
    assert first is not None
    old = leaf_hash(account_key(payer), first.value, blind_of(first.seed, first.height))
    assert old in shown(lab)
    for issued in range(2):
        lab.submit(0, lab.issue(READER, 1 + issued))
    assert old in shown(lab)  # an untouched leaf does not change
    lab.submit(0, lab.pay(PAYER, CREDITOR, 7))
    lab.submit(0, lab.pay(CREDITOR, PAYER, 7))
    assert lab.balance(0, PAYER) == 5_000
    assert old not in shown(lab)
