"""Mutants for payment ids and signatures, which let a stranger use up an id or accept malleable
signatures.
"""

from collections.abc import Sequence
from typing import Any

import pytest
from coincurve._libsecp256k1 import ffi, lib  # type: ignore[import-not-found]  # a C module
from msgspec.structs import replace

from tallystick.contracts import outcomes, state_machine
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import WorkingSet
from tallystick.network.wire import keys
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.transactions import Transfer
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.contracts import test_state_machine
from tests.unit.network.wire import test_keys
from tests.unit.node.core.mempool import test_invalid_transactions


@mutant(
    make_test_killer(
        test_invalid_transactions.test_payment_from_another_account_cannot_consume_id,
        fixture=test_invalid_transactions.replicas,
    )
)
def ids_are_global(patch: pytest.MonkeyPatch) -> None:
    """Make ids global instead of per account, so that a stranger can block a payment by paying a
    cent under its id (L1).
    """

    def check_all(
        checker: BodyChecker, raws: list[bytes], ids: Sequence[BodyId]
    ) -> list[BodyVerdict]:
        return [
            replace(body, key=bytes(20) + body.transaction.id)
            if isinstance(body, CheckedBody) and isinstance(body.transaction, Transfer)
            else body
            for body in original(checker, raws, ids)
        ]

    original = BodyChecker.check_all
    patch.setattr(BodyChecker, "check_all", check_all)


@mutant(
    make_test_killer(
        test_state_machine.test_wrong_key_does_not_consume_digest_or_id,
        fixture=test_state_machine.scenario,
    ),
    make_test_killer(
        test_invalid_transactions.test_copy_signed_with_wrong_key_does_not_consume_digest_or_id,
        fixture=test_invalid_transactions.replicas,
    ),
)
def wrong_key_consumes_id(patch: pytest.MonkeyPatch) -> None:
    """Consume the id before checking the keys, so that an attacker can block a payment by
    submitting it under their own key (L7).
    """

    def decide(working: WorkingSet, checked: Any, contracts: Any) -> Decision:
        decision = original(working, checked, contracts)
        if decision is outcomes.WRONG_KEYS:
            working.used_ids.setdefault(checked.key, checked.digest)
        return decision

    original = state_machine._execute_transaction
    patch.setattr(state_machine, "_execute_transaction", decide)


@mutant(make_test_killer(test_keys.test_high_s_signature_is_refused))
def high_s_signature_is_accepted(patch: pytest.MonkeyPatch) -> None:
    """Normalise high-S signatures, as key recovery does, so that some nodes accept a signature that
    others reject (L4).
    """

    def verify(context: Any, signature: Any, digest: bytes, point: Any) -> int:
        normalized = ffi.new("secp256k1_ecdsa_signature *")
        lib.secp256k1_ecdsa_signature_normalize(context, normalized, signature)
        return int(original(context, normalized, digest, point))

    original = keys._verify
    patch.setattr(keys, "_verify", verify)


IDENTITIES = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
