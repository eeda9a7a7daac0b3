"""A wallet mutant that trusts a "past deadline" refusal from a Byzantine validator and an honest
validator's clock.
"""

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.errors import Denied, NotAccepted, WalletError
from tallystick.wallet.submission.retry import SubmissionTracker
from tests.mutants.interim import make_wallet_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.wallet.fake_cluster import FakeCluster
from tests.unit.wallet.submission import test_client


async def run_withheld_bulk_payment_test(fake_cluster: FakeCluster) -> None:
    test = test_client.test_payment_refused_as_late_but_ordered_is_paid_once
    await test(fake_cluster, many=True)


@mutant(make_wallet_killer(run_withheld_bulk_payment_test))
def a_refusal_as_late_ends_the_search(patch: pytest.MonkeyPatch) -> None:
    """Report a payment as not accepted after a "past deadline" refusal. The application pays again,
    and the Byzantine validator submits the first payment.
    """
    original = SubmissionTracker.record_refusal

    def trust_late_refusal(
        self: SubmissionTracker, node: str, error: NotAccepted | Denied
    ) -> WalletError | None:
        if error.reason is not RejectReason.PAST_DEADLINE:
            return original(self, node, error)
        self._refusals[node] = error
        return error if self._has_refusal_quorum(lambda _: True) else None

    patch.setattr(SubmissionTracker, "record_refusal", trust_late_refusal)


REFUSALS = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
