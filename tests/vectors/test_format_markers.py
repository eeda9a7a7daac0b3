"""The published markers follow section 15 of the wire formats, and cover every kind."""

from hashlib import sha256
from typing import get_args
from uuid import UUID

from msgspec.msgpack import encode

from tallystick.services.iso.status.markers import Marker, TransactionClaim
from tests.vectors.independent_verifier import PUBLISHED
from vectors.markers import DERIVED_UETR, UETR, list_example_markers


def hash_id(name: str, data: bytes) -> bytes:
    tag = f"tallystick/{name}".encode()
    return sha256(bytes([len(tag)]) + tag + data).digest()


def test_every_kind_of_marker_has_a_vector():
    assert set(map(type, list_example_markers().values())) == set(get_args(Marker))


def test_markers_follow_specification():
    uetr, digest, number = UUID(UETR).bytes, bytes(range(32)), (1).to_bytes(4)
    payment_id, return_id = bytes(16) + uetr, b"pacs.004" + bytes(8) + uetr
    until_ms = (2_000).to_bytes(8)
    change = b"uetr".ljust(16, b"\0") + (1_000).to_bytes(8) + until_ms
    expected = {
        "refusal": (payment_id, b"refused:RC04"),
        "missed_date": (hash_id("iso/missed-date", payment_id), b"missed-date:2027-01-04"),
        "recalled": (hash_id("iso/missed-date", payment_id), b"refused:DS02"),
        "fingerprint": (hash_id("iso/fingerprint", payment_id + until_ms), digest),
        "txid_assignment": (bytes(16) + UUID(DERIVED_UETR).bytes, b"refused:AM05" + uetr),
        "file_claim": (digest, b"pain.001" + bytes(8) + digest[:16]),
        "uetr_flag": (hash_id("iso/payment-id", b"uetr"), change),
        "former_account": (
            hash_id("iso/former-account", b"\1" * 20 + number),
            b"paid-before:" + b"\2" * 20,
        ),
        "return_reservation": (hash_id("refund", encode([7, 3, 1])), return_id),
        "return_claim": (hash_id("repayment-claim", encode([7, 3, return_id])), return_id),
    }
    assert PUBLISHED["marker"] == {
        name: {"id": id_.hex(), "note": note.ljust(32, b"\0").hex()}
        for name, (id_, note) in expected.items()
    }


def test_claim_of_earlier_releases_is_still_read():
    derived_id, uetr = bytes(16) + UUID(DERIVED_UETR).bytes, UUID(UETR).bytes
    claim_id = hash_id("iso/txid-claim", f"{DERIVED_UETR} 1".encode())
    assert TransactionClaim.derive_id(derived_id) == claim_id
    assert TransactionClaim.decode_uetr(b"TxId" + uetr + bytes(12), derived_id) == UETR
    assert TransactionClaim.decode_uetr(b"TxId" + derived_id[16:] + bytes(12), derived_id) is None
