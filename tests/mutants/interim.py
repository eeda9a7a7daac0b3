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
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.pauses import without_pauses
from tests.unit.network.proofs import test_verifier
from tests.unit.wallet import test_interim
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.test_client import World


def paying(test: Callable[[World], Awaitable[None]]) -> Callable[[], None]:
    """Return a killer that runs a wallet test against fake nodes."""

    async def run(folder: Path) -> None:
        world = World(small_network(), folder)
        try:
            await test(world)
        finally:
            await world.stop()

    def kill() -> None:
        with TemporaryDirectory() as folder, without_pauses():
            asyncio.run(run(Path(folder)))

    kill.__name__ = test.__name__
    return kill


@mutant(
    play(
        test_verifier.test_an_interim_outcome_verifies_as_of_its_height_with_an_exit_code_of_its_own,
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
    paying(test_interim.test_pay_does_not_end_with_a_payment_that_waits),
    paying(test_interim.test_resolve_gives_it_as_interim_and_asks_on_for_who_has_the_transaction),
)
def wallet_ends_with_an_interim_receipt(patch: pytest.MonkeyPatch) -> None:
    """Make the wallet return a valid interim receipt as the payment's final outcome."""
    for module in (retry, outcome_lookup):
        patch.setattr(module, "Interim", type("Nothing", (), {}))


INTERIM = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
