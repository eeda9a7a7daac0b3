"""Test vectors for the ids and notes of the ISO 20022 gateway's markers."""

from datetime import date

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.ids import AccountId
from tallystick.services.iso.status import markers

UETR = "3f2c8a9e-5b1d-4c7e-9a60-1d2e3f4a5b6c"
DERIVED_UETR = "00000000-0000-4000-8000-000000000001"


def list_example_markers() -> dict[str, markers.Marker]:
    """Return a marker of each kind, with the values that the wire formats state."""
    payment_id, return_id = (derive_payment_id(name, UETR) for name in ("pacs.008", "pacs.004"))
    digest, derived_id = bytes(range(32)), derive_payment_id("pacs.008", DERIVED_UETR)
    return {
        "refusal": markers.Refusal(payment_id, "RC04"),
        "missed_date": markers.MissedDate(payment_id, date(2027, 1, 4)),
        "recalled": markers.MissedDate(payment_id, None),
        "fingerprint": markers.Fingerprint(payment_id, 2_000, digest),
        "txid_assignment": markers.Refusal(derived_id, "AM05", UETR),
        "file_claim": markers.FileClaim(digest, digest[:16]),
        "uetr_flag": markers.UetrFlag(1_000, 2_000),
        "former_account": markers.FormerAccount(AccountId(b"\1" * 20), 1, AccountId(b"\2" * 20)),
        "return_reservation": markers.ReturnReservation(7, 3, 1, return_id),
        "return_claim": markers.ReturnClaim(7, 3, return_id),
    }


def build_marker_vectors() -> dict[str, dict[str, bytes]]:
    """Return the id and the note of each example."""
    examples = list_example_markers().items()
    return {name: {"id": marker.id, "note": marker.note} for name, marker in examples}
