"""The proof of an account's controls, which only its bank and supervisors may read.

The key of the controls record contains the account's secret seed. The account's own proof shows
that the seed is the right one, so a node cannot hide a restriction by proving that another key
does not exist.
"""

from typing import Final, Literal

from msgspec import Struct

from tallystick.network.proofs.control_records import (
    CONTROLS,
    CONTROLS_RECORD,
    ControlsRecord,
    customer_key,
)
from tallystick.network.proofs.state_proof import blind_of
from tallystick.network.proofs.state_records import ProvenRecord, check_record
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX, Verifier
from tallystick.network.wire import bounds, json_codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Height

CONTROLS_FORMAT: Final = "tallystick/controls"


class ProvenControls(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The records of an account, its controls and its customer's controls after one block."""

    format: Literal["tallystick/controls"]
    version: Literal[1]
    account: ProvenRecord
    written_height: Height
    """The block that last changed the account. With the seed, it determines `account.blind`."""
    controls: ProvenRecord
    customer: ProvenRecord | None
    """None if the account is not linked to a customer."""


def controls_to_bytes(proof: ProvenControls) -> bytes:
    """Serialize a proof of controls as JSON."""
    return json_codec.to_json(proof)


def controls_from_bytes(data: bytes) -> ProvenControls:
    """Parse a proof of controls, or raise `Refused` with OVERSIZED, MALFORMED or NON_CANONICAL."""
    return json_codec.from_json(data, ProvenControls, 3 * bounds.RECEIPT_BYTES_MAX)


def verify_controls_proof(
    verifier: Verifier, proof: ProvenControls, account: bytes, bank: int
) -> tuple[ControlsRecord, ControlsRecord | None]:
    """Verify a proof, and return the controls of `account` and of its customer, if it has one.

    `bank` is the participant in the account's record. Raises `Refused(BAD_PROOF)` if a record is
    not certified, or is not the one that belongs to the account.
    """
    records = [
        record for record in (proof.account, proof.controls, proof.customer) if record is not None
    ]
    _require(
        all(check_record(verifier, record).ok for record in records), "a record is not certified"
    )
    _require(len({record.block.header for record in records}) == 1, "the records' blocks differ")
    prefix, seed = proof.controls.key[:-16], proof.controls.key[-16:]
    _require(
        (proof.account.key, prefix) == (ACCOUNT_KEY_PREFIX + account, CONTROLS + account)
        and proof.account.blind == blind_of(seed, proof.written_height),
        "the controls record does not belong to the account",
    )
    account_controls = _decode_controls(proof.controls)
    customer_record = proof.customer
    expected_key = (
        customer_key(bank, account_controls.customer) if account_controls.customer else None
    )
    _require(
        (None if customer_record is None else customer_record.key) == expected_key
        and (customer_record is None or customer_record.value is not None),
        "the customer record does not belong to the account",
    )
    return account_controls, None if customer_record is None else _decode_controls(customer_record)


def _decode_controls(record: ProvenRecord) -> ControlsRecord:
    return ControlsRecord() if record.value is None else CONTROLS_RECORD.decode(record.value)


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise Refused(RejectReason.BAD_PROOF, f"the proof of controls is invalid: {message}")
