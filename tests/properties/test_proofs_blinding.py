"""Tests that an account's proof reveals nothing about neighbouring accounts: neither their balances
nor whether a balance has returned to an earlier value.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.state import account_key
from tallystick.network.proofs.state_map import derive_blinding_salt, leaf_hash
from tallystick.network.proofs.state_proof import STATE_PROOF
from tallystick.network.wire.digest import ZERO
from tests.unit.node.core.replica_network import ReplicaNetwork

READER, PAYER, CREDITOR = range(3)


def encode_reader_proof(replicas: ReplicaNetwork) -> bytes:
    """Return the encoded proof for the reader's account, as a node would send it."""
    return STATE_PROOF.encode(
        replicas.get_replica(0).reader.prove_record(account_key(replicas.root(READER))).state
    )


@settings(max_examples=20, deadline=None)
@given(st.integers(1, 1_000))
def test_account_proof_hides_neighbor_values(amount: int) -> None:
    replicas = ReplicaNetwork(1)
    for bank in (PAYER, CREDITOR):
        replicas.submit(0, replicas.issue(bank, 5_000))
    ledger = replicas.get_replica(0).ledger
    rows_before = {
        bank: ledger.state.accounts.get_row(replicas.root(bank)) for bank in (PAYER, CREDITOR)
    }
    replicas.submit(0, replicas.pay(PAYER, CREDITOR, amount))
    reader_row = ledger.state.accounts.get_row(replicas.root(READER))
    assert reader_row is not None
    proof = encode_reader_proof(replicas)
    for bank in (PAYER, CREDITOR):
        row = ledger.state.accounts.get_row(replicas.root(bank))
        assert row is not None
        height, seed, value = row.height, row.seed, row.value
        key = account_key(replicas.root(bank))
        # the neighbour's leaf is in the proof
        assert leaf_hash(key, value, derive_blinding_salt(seed, height)) in proof
        assert not any(
            secret in proof for secret in (value, seed, derive_blinding_salt(seed, height))
        )
        # A correct guess of the value cannot be confirmed without the seed, and no known value can
        # replace the seed.
        known_blinds = (
            ZERO,
            *(
                derive_blinding_salt(reader_row.seed, blind_height)
                for blind_height in range(ledger.height + 1)
            ),
        )
        assert not any(leaf_hash(key, value, blind) in proof for blind in known_blinds)
        assert rows_before[bank] != row


def test_returning_to_earlier_balance_gives_different_leaf_hash() -> None:
    """After a payment and a refund, the payer has the same balance but a different leaf."""
    replicas = ReplicaNetwork(1)
    for bank in (PAYER, CREDITOR):
        replicas.submit(0, replicas.issue(bank, 5_000))
    ledger, payer = replicas.get_replica(0).ledger, replicas.root(PAYER)
    first_row = ledger.state.accounts.get_row(payer)
    assert first_row is not None
    old_leaf = leaf_hash(
        account_key(payer), first_row.value, derive_blinding_salt(first_row.seed, first_row.height)
    )
    assert old_leaf in encode_reader_proof(replicas)
    for issued in range(2):
        replicas.submit(0, replicas.issue(READER, 1 + issued))
    assert old_leaf in encode_reader_proof(replicas)  # an untouched leaf does not change
    replicas.submit(0, replicas.pay(PAYER, CREDITOR, 7))
    replicas.submit(0, replicas.pay(CREDITOR, PAYER, 7))
    assert replicas.balance(0, PAYER) == 5_000
    assert old_leaf not in encode_reader_proof(replicas)
