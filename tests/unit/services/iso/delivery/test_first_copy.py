"""A conflicting message counts as unpaid only if the payee's bank says so."""

import pytest

from tallystick.services.iso.delivery.first_copy import CopyFields, parse_conflict

CONFLICT = "a different message was already accepted for this payment"
PAID = "this payment has already been made"
FIELDS = CopyFields("M-1", "2026-12-24T09:00:00Z", "2026-12-24").describe()


@pytest.mark.parametrize(
    ("text", "may_be_paid"),
    [
        (CONFLICT, True),  # it does not say that the message is unpaid
        (f"{CONFLICT}; it has not been paid", False),
        (f"{CONFLICT}; {FIELDS}", False),
        (PAID, True),
        (f"{PAID}; {FIELDS}", True),
    ],
)
def test_conflict_is_unpaid_only_if_its_text_says_so(text, may_be_paid):
    assert parse_conflict(text).may_be_paid == may_be_paid
