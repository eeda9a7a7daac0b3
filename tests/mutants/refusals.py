"""A wallet mutant that trusts a "past deadline" refusal from a Byzantine validator and an honest
validator's clock.
"""

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.errors import Denied, NotTaken, WalletError
from tallystick.wallet.submission.retry import SubmissionTracker
from tests.mutants.interim import paying
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.wallet import test_client
from tests.unit.wallet.test_client import World


async def a_liar_keeps_one_of_many(world: World) -> None:
    kept = test_client.test_a_member_that_says_late_and_hands_the_payment_in_has_it_paid_once
    await kept(world, many=True)


@mutant(paying(a_liar_keeps_one_of_many))
def a_refusal_as_late_ends_the_search(patch: pytest.MonkeyPatch) -> None:
    """Report a payment as not accepted after a "past deadline" refusal. The application pays again,
    and the Byzantine validator submits the first payment.
    """
    honest = SubmissionTracker.refused

    def believing(self: SubmissionTracker, node: str, why: NotTaken | Denied) -> WalletError | None:
        if why.reason is not RejectReason.PAST_DEADLINE:
            return honest(self, node, why)
        self._refusals[node] = why
        return why if self._agree(lambda _: True) else None

    patch.setattr(SubmissionTracker, "refused", believing)


REFUSALS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
