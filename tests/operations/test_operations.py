"""Takes the production network through routine work and outages while payments continue.

Root keys are offline, and each process sees only its own party's folders, if the test may create
mount namespaces. TALLYSTICK_TEST_FORM selects the form: `ordinary` or `confidential`.
"""

import os
from collections.abc import Iterator

import pytest

pytest.register_assert_rewrite(
    *(f"tests.operations.{name}_steps" for name in ("gap", "message", "site")),
    "tests.operations.operated_network",
)

from tests.operations import gap_steps, message_steps, site_steps  # noqa: E402
from tests.operations.operated_network import OperatedNetwork, operate_network  # noqa: E402

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_timeouts]


@pytest.fixture
def network(tmp_path) -> Iterator[OperatedNetwork]:
    form = os.environ.get("TALLYSTICK_TEST_FORM") or "ordinary"
    with operate_network(tmp_path, form, "TALLYSTICK_SERVICES" in os.environ) as network:
        yield network


@pytest.mark.timeout(2_400)
def test_payments_settle_once_through_routine_work_and_outages(network: OperatedNetwork) -> None:
    site_steps.check_folders_are_private(network)
    message_steps.send_later_version_with_t2_header(network)
    sepa_order = message_steps.send_sepa_payment(network)
    site_steps.agree_on_fallback(network)
    site_steps.renew_certificates(network)
    site_steps.rotate_issuer_key(network)
    site_steps.move_to_new_address(network)
    site_steps.admit_bank_after_pruning(network)

    # The validator set changes in the blocks that bank-a misses.
    outage = gap_steps.restore_old_backup(network)
    site_steps.add_operator(network)
    site_steps.replace_lost_validator(network)
    site_steps.rotate_vote_key_in_hsm(network)
    site_steps.remove_validator(network)
    gap_steps.resend_during_gap(network, outage)
    gap_steps.fill_gap(network, outage)

    message_steps.recall_and_return_sepa_payment(network, sepa_order)
    message_steps.reconcile(network)
