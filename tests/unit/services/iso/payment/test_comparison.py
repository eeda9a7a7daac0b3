"""The status of a message for each kind of evidence, one row per rule."""

from dataclasses import replace

import pytest

from tallystick.network.iso20022.xml_element import Amount
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.status.comparison import (
    Confirmation,
    Evidence,
    LostRecord,
    Rival,
    compare_message,
)
from tallystick.services.iso.status.lookups import (
    Foreign,
    MarkerUse,
    PaymentUse,
    Remembered,
    Settlement,
    Unavailable,
    Unused,
)
from tallystick.services.iso.status.markers import Refusal
from tests.unit.network.iso20022.samples import UETR

AMOUNT, OTHER_AMOUNT, PAYEE = Amount("EUR", 1_00), Amount("EUR", 2_00), b"payee"
OWN, OTHER, OLD_SECRET = b"s" * 16 + b"own", b"s" * 16 + b"other", b"t" * 16 + b"own"
ACSC, AM04 = Verdict("ACSC"), Verdict("RJCT", "AM04")
GIVEN, REFUSED, IMPOSSIBLE = Confirmation.GIVEN, Confirmation.REFUSED, Confirmation.IMPOSSIBLE

LOOKUPS = {
    "unused": Unused(),
    "unavailable": Unavailable("timed out"),
    "foreign": Foreign(b"account", ()),
    "lost success": Remembered(True, "pruned"),
    "lost failure": Remembered(False, "pruned"),
    "refused": MarkerUse(Refusal(b"", "RC04").note),
    "assigned": MarkerUse(Refusal(b"", "AM05", UETR).note),
    "other marker": MarkerUse(b"note"),
    "held": PaymentUse(Verdict("PDNG"), PAYEE, AMOUNT),
    "rejected": PaymentUse(AM04, PAYEE, AMOUNT),
    "settled": PaymentUse(Settlement(1, "7-0"), PAYEE, AMOUNT),
}
"""Unless a row says otherwise, the message has the payment's amount and payee."""

ROWS = [
    ("unused", {}, "UNPROVEN PDNG"),
    ("unused", {"reported": ACSC}, "UNPROVEN PDNG"),
    ("unused", {"rival": Rival.FILE}, "DIFFERENT RJCT AM05"),
    ("unused", {"is_resolved_as_paid": True}, "UNPROVEN PDNG"),
    (
        "unused",
        {"is_resolved_as_paid": True, "lost_record": LostRecord.OTHER_FORM},
        "DIFFERENT RJCT AM05",
    ),
    ("unavailable", {"reported": ACSC}, "UNPROVEN PDNG"),
    ("unavailable", {"is_resolved_as_paid": False}, "UNPROVEN PDNG"),
    ("foreign", {"reported": AM04}, "UNPROVEN PDNG"),
    ("lost success", {}, "UNPROVEN PDNG operator"),
    ("lost success", {"reported": ACSC}, "SAME ACSC"),
    ("lost success", {"reported": AM04}, "UNPROVEN PDNG operator"),
    ("lost success", {"is_resolved_as_paid": True}, "SAME ACSC"),
    ("lost success", {"is_resolved_as_paid": False}, "DIFFERENT RJCT AM05"),
    ("lost failure", {}, "UNPROVEN PDNG operator"),
    ("lost failure", {"reported": ACSC}, "UNPROVEN PDNG operator"),
    ("lost failure", {"reported": AM04}, "SAME RJCT AM04"),
    ("lost failure", {"is_resolved_as_paid": True}, "DIFFERENT RJCT AM05"),
    ("lost failure", {"is_resolved_as_paid": False}, "SAME RJCT MS03"),
    ("lost failure", {"is_resolved_as_paid": False, "rival": Rival.STORED}, "DIFFERENT RJCT AM05"),
    ("refused", {}, "SAME RJCT RC04"),
    ("refused", {"reported": ACSC}, "SAME RJCT RC04"),
    ("refused", {"rival": Rival.STORED}, "DIFFERENT RJCT AM05"),
    ("assigned", {}, "DIFFERENT RJCT AM05"),
    ("assigned", {"is_resolved_as_paid": False}, "DIFFERENT RJCT AM05"),
    ("other marker", {}, "DIFFERENT RJCT AM05"),
    ("held", {"is_own_transaction": True}, "UNPROVEN PDNG"),
    ("held", {"amount": OTHER_AMOUNT}, "UNPROVEN PDNG"),
    ("rejected", {}, "SAME RJCT AM04"),
    ("rejected", {"reported": ACSC}, "SAME RJCT AM04"),
    ("rejected", {"rival": Rival.STORED}, "DIFFERENT RJCT AM05"),
    ("rejected", {"amount": OTHER_AMOUNT}, "DIFFERENT RJCT AM05"),
    ("rejected", {"amount": None}, "DIFFERENT RJCT AM05"),
    ("rejected", {"amount": None, "is_own_transaction": True}, "SAME RJCT AM04"),
    ("rejected", {"amount": None, "reported": AM04}, "SAME RJCT AM04"),
    # For a settled payment, each proof is tested against the next weaker one.
    ("settled", {"is_own_transaction": True, "paid_fingerprint": OTHER}, "SAME ACSC"),
    ("settled", {"paid_fingerprint": OWN, "rival": Rival.PAID}, "SAME ACSC"),
    ("settled", {"paid_fingerprint": OTHER, "reported": ACSC}, "DIFFERENT RJCT AM05"),
    ("settled", {"paid_fingerprint": OLD_SECRET}, "UNPROVEN PDNG operator"),
    ("settled", {"reported": ACSC, "amount": OTHER_AMOUNT}, "SAME ACSC"),
    ("settled", {"reported": AM04}, "UNPROVEN PDNG operator"),
    ("settled", {"rival": Rival.PAID, "confirmation": GIVEN}, "DIFFERENT RJCT AM05"),
    ("settled", {"amount": OTHER_AMOUNT, "confirmation": GIVEN}, "DIFFERENT RJCT AM05"),
    ("settled", {"payee": b"other", "confirmation": GIVEN}, "UNPROVEN PDNG operator"),
    ("settled", {"confirmation": GIVEN, "is_resolved_as_paid": False}, "SAME ACSC"),
    ("settled", {"confirmation": REFUSED}, "UNPROVEN PDNG operator"),
    ("settled", {"confirmation": IMPOSSIBLE}, "UNPROVEN PDNG operator"),
    ("settled", {"rival": Rival.STORED}, "UNPROVEN PDNG operator"),
    ("settled", {"is_ordered_return": True, "paid_fingerprint": OTHER}, "SAME ACSC"),
    ("settled", {"is_ordered_return": True, "amount": OTHER_AMOUNT}, "DIFFERENT RJCT AM05"),
    ("settled", {"is_ordered_return": True, "rival": Rival.STORED}, "UNPROVEN PDNG operator"),
    ("settled", {"is_resolved_as_paid": True}, "SAME ACSC"),
    ("settled", {"is_resolved_as_paid": False}, "DIFFERENT RJCT AM05"),
    ("settled", {"is_resolved_as_paid": True, "paid_fingerprint": OTHER}, "DIFFERENT RJCT AM05"),
]
"""`operator` means that an operator can resolve the message."""


@pytest.mark.parametrize(("lookup", "changes", "expected"), ROWS)
def test_evidence_gives_status(lookup, changes, expected):
    evidence = Evidence(LOOKUPS[lookup], amount=AMOUNT, payee=PAYEE, fingerprints=(OWN,))
    match, verdict = compare_message(replace(evidence, **changes))
    words = match.name, verdict.status, verdict.reason, verdict.is_unverifiable and "operator"
    assert " ".join(filter(None, words)) == expected


def test_am05_names_the_uetr_that_has_the_transaction_id():
    assert UETR in compare_message(Evidence(LOOKUPS["assigned"])).verdict.text
