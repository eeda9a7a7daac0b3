"""A mutant for leaf blinding, which lets the holder of a proof guess other accounts' balances."""

from hashlib import sha256

import pytest

from tallystick.network.proofs.state_map import leaf_hash
from tallystick.network.wire.digest import ZERO
from tallystick.node.core.ledger import accounts
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.properties import test_proofs_blinding


@mutant(make_test_killer(test_proofs_blinding.test_account_proof_hides_neighbor_values))
def leaves_are_not_blinded(patch: pytest.MonkeyPatch) -> None:
    """Leave account leaves unblinded. Balances have little entropy, so the holder of a neighbouring
    proof can brute-force them.
    """

    def unblinded_leaves(records: list[tuple[bytes, bytes, bytes, int]]) -> dict[bytes, bytes]:
        return {sha256(key).digest(): leaf_hash(key, value, ZERO) for key, value, _, _ in records}

    patch.setattr(accounts, "blinded_leaves", unblinded_leaves)
    patch.setattr(test_proofs_blinding, "derive_blinding_salt", lambda *_: ZERO)


BLINDING = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
