"""Mutants that present a held payment's interim receipt as final (L11)."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tallystick.network.proofs import verifier
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.verification_result import EXIT_VERIFIED
from tallystick.wallet.submission import outcome_lookup, retry
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.pauses import ignore_process_pauses
from tests.unit.network.proofs import test_verifier
from tests.unit.wallet.fake_cluster import FakeCluster
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.submission import test_interim


def make_wallet_killer(test: Callable[[FakeCluster], Awaitable[None]]) -> Callable[[], None]:
    """Return a killer that runs a wallet test against fake nodes."""

    async def run(folder: Path) -> None:
        world = FakeCluster(small_network(), folder)
        try:
            await test(world)
        finally:
            await world.stop()

    def kill() -> None:
        with TemporaryDirectory() as folder, ignore_process_pauses():
            asyncio.run(run(Path(folder)))

    kill.__name__ = test.__name__
    return kill


@mutant(
    make_test_killer(
        test_verifier.test_interim_outcome_verifies_with_interim_exit_code,
        test_verifier.QUEUED,
        (),
        Status.QUEUED,
    )
)
def interim_verifies_like_final(patch: pytest.MonkeyPatch) -> None:
    """Exit with code 0 for an interim receipt, so that scripts mistake a held payment for a settled
    one.
    """
    patch.setattr(verifier, "EXIT_INTERIM", EXIT_VERIFIED)


@mutant(
    make_wallet_killer(test_interim.test_pay_does_not_return_interim_outcome_as_final),
    make_wallet_killer(test_interim.test_resolve_returns_interim_outcome_unless_given_transaction),
)
def wallet_ends_with_an_interim_receipt(patch: pytest.MonkeyPatch) -> None:
    """Make the wallet return a valid interim receipt as the payment's final outcome."""
    for module in (retry, outcome_lookup):
        patch.setattr(module, "Interim", type("Nothing", (), {}))


INTERIM = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
