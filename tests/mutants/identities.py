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
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.contracts import test_state_machine
from tests.unit.network.wire import test_keys
from tests.unit.node.core.mempool import test_bad_bodies


@mutant(play(test_bad_bodies.test_a_strangers_payment_under_the_same_id_takes_it_from_nobody, lab=test_bad_bodies.lab))  # fmt: skip
def ids_are_global(patch: pytest.MonkeyPatch) -> None:
    """Make ids global instead of per account, so that a stranger can block a payment by paying a
    cent under its id (L1).
    """

    def check_all(
        checker: BodyChecker, raws: list[bytes], ids: Sequence[BodyId]
    ) -> list[BodyVerdict]:
        return [
            replace(body, key=bytes(20) + body.transaction.id)
            if isinstance(body, CheckedBody)
            else body
            for body in honest(checker, raws, ids)
        ]

    honest = BodyChecker.check_all
    patch.setattr(BodyChecker, "check_all", check_all)


@mutant(
    play(test_state_machine.test_a_foreign_key_first_does_not_burn_the_digest_or_the_id, lab=test_state_machine.place),
    play(test_bad_bodies.test_a_strangers_signature_burns_neither_the_digest_nor_the_id, lab=test_bad_bodies.lab),
)  # fmt: skip
def a_wrong_key_takes_the_id(patch: pytest.MonkeyPatch) -> None:
    """Consume the id before checking the keys, so that an attacker can block a payment by
    submitting it under their own key (L7).
    """

    def decide(working: WorkingSet, checked: Any, contracts: Any) -> Decision:
        decision = honest(working, checked, contracts)
        if decision is outcomes.WRONG_KEYS:
            working.taken.setdefault(checked.key, checked.digest)
        return decision

    honest = state_machine._decide
    patch.setattr(state_machine, "_decide", decide)


@mutant(play(test_keys.test_the_high_s_twin_of_a_genuine_signature_is_refused))
def high_s_is_as_good(patch: pytest.MonkeyPatch) -> None:
    """Normalise high-S signatures, as key recovery does, so that some nodes accept a signature that
    others reject (L4).
    """

    def verify(context: Any, signature: Any, digest: bytes, point: Any) -> int:
        low = ffi.new("secp256k1_ecdsa_signature *")
        lib.secp256k1_ecdsa_signature_normalize(context, low, signature)
        return int(honest(context, low, digest, point))

    honest = keys._verify
    patch.setattr(keys, "_verify", verify)


IDENTITIES = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
