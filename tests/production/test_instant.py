"""Both hubs get the ledger's outcome of an instant payment, with every control on."""

from contextlib import ExitStack

import pytest

from tests.production import instant_checks


def test_offer_settles_only_if_it_is_accepted(production, tmp_path):
    instant_checks.check_offers(production, tmp_path)


def test_payment_that_fails_its_own_banks_checks_is_never_offered(production):
    instant_checks.check_payers_controls(production)


@pytest.mark.parametrize("has_exemption", [False, pytest.param(True, marks=pytest.mark.long)])
def test_sanctions_hit_blocks_the_amount_in_both_directions(production, has_exemption):
    """Article 5d exempts only the payments of customers who are in the directory."""
    with ExitStack() as stack:
        if has_exemption:
            stack.enter_context(instant_checks.exempt_own_list(production.bank_a))
            instant_checks.check_exempt_customer(*production.banks)
        instant_checks.check_sanctions_hits(production)
