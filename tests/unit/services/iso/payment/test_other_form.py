"""The rules between a payment's two forms, and how the rest of the product reads their marker."""

import pytest
from sqlalchemy import Column, Integer, LargeBinary, MetaData, Table, create_engine, select

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.database.markers import rejection_condition
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.status.lookups import (
    Foreign,
    MarkerUse,
    PaymentUse,
    Remembered,
    Unavailable,
    Unused,
)
from tallystick.services.iso.status.markers import Refusal
from tallystick.services.iso.status.other_form import WithoutUetr, WithUetr, find_form_obstacle
from tallystick.wallet.core.marker_transactions import parse_rejection_code
from tests.unit.network.iso20022.samples import UETR

DERIVED_ID = derive_payment_id("pacs.008", "00000000-0000-4000-8000-000000000001")
ASSIGNMENT = Refusal(DERIVED_ID, "AM05", UETR)
ASSIGNED, LOST, FAILED = MarkerUse(ASSIGNMENT.note), Remembered(False, ""), Unavailable("")
WITH = WithUetr(UETR, DERIVED_ID, Unused(), Unused(), is_excluded_by_flag=False)
WITHOUT = WithoutUetr(DERIVED_ID, Unused(), old_claim=Unused(), flag=Unused())


def build_old_claim(id_: bytes) -> MarkerUse:
    return MarkerUse(b"TxId" + id_[16:] + bytes(12))


@pytest.mark.parametrize(
    ("facts", "changes", "expected"),
    [
        (WITH, {}, ASSIGNMENT),
        (WITH, {"derived": Foreign(b"", ())}, ASSIGNMENT),
        (WITH, {"is_excluded_by_flag": True}, None),
        (WITH, {"derived": PaymentUse(Verdict("PDNG")), "is_excluded_by_flag": True}, "AM05"),
        (WITH, {"derived": MarkerUse(Refusal(DERIVED_ID, "RC04").note)}, "AM05"),
        (WITH, {"derived": Remembered(True, "")}, "AM05"),
        (WITH, {"derived": LOST}, "operator"),
        (WITH, {"derived": FAILED}, "PDNG"),
        (WITH, {"derived": ASSIGNED}, None),
        (WITH, {"derived": ASSIGNED, "second_attempt": FAILED}, "PDNG"),
        (WITH, {"derived": ASSIGNED, "second_attempt": LOST}, "MS03"),
        (WITHOUT, {}, None),
        (WITHOUT, {"derived": FAILED}, "PDNG"),
        (WITHOUT, {"old_claim": build_old_claim(derive_payment_id("pacs.008", UETR))}, ASSIGNMENT),
        (WITHOUT, {"old_claim": build_old_claim(DERIVED_ID)}, None),
        (WITHOUT, {"old_claim": LOST}, "operator"),
        (WITHOUT, {"old_claim": FAILED}, "PDNG"),
        (WITHOUT, {"stored_uetr": UETR, "flag": LOST}, ASSIGNMENT),
        (WITHOUT, {"is_store_indexed": False}, "PDNG"),
        (WITHOUT, {"is_erased": True}, "operator"),
        (WITHOUT, {"flag": LOST}, "PDNG"),
        (WITHOUT, {"flag": FAILED}, "PDNG"),
    ],
)
def test_facts_give_obstacle(facts, changes, expected):
    obstacle = find_form_obstacle(facts._replace(**changes))
    if isinstance(obstacle, Verdict):
        obstacle = "operator" if obstacle.is_unverifiable else obstacle.reason or obstacle.status
    assert obstacle == expected


def test_marker_that_names_a_uetr_is_not_listed_as_a_rejected_payment():
    notes = [ASSIGNMENT.note, Refusal(DERIVED_ID, "AM05").note, Refusal(DERIVED_ID, "AM09").note]
    assert [parse_rejection_code(DERIVED_ID, note) for note in notes] == [None, "AM05", "AM09"]
    row = {"kind": NUMBER_BY_KIND[Transfer], "payer": 1, "payee": 1}
    row["reason"] = RejectReason.SAME_ACCOUNT.number
    columns = [Column(name, Integer) for name in row]
    columns += [Column(name, LargeBinary) for name in ("id", "request")]
    payments, engine = Table("payments", MetaData(), *columns), create_engine("sqlite://")
    with engine.begin() as connection:
        payments.create(connection)
        rows = [row | {"id": DERIVED_ID, "request": note} for note in notes]
        connection.execute(payments.insert(), rows)
        query = select(payments.c.request).where(rejection_condition(payments))
        assert list(connection.scalars(query)) == notes[1:]
    engine.dispose()
