"""The proof of an account's controls, which only its bank and supervisors may read.

The key of the controls record contains the account's secret seed. The account's own proof shows
that the seed is the right one, so a node cannot hide a restriction by proving that another key
does not exist. On a confidential network, each signer derives the key from its own ledger instead.
"""

from collections.abc import Mapping, Sequence
from typing import ClassVar, Final, Literal

from msgspec import Struct

from tallystick.network.proofs.control_records import (
    CONTROLS,
    CONTROLS_RECORD,
    ControlsRecord,
    customer_key,
)
from tallystick.network.proofs.state_proof import derive_blinding_salt
from tallystick.network.proofs.state_records import ProvenRecord, SignedRecord, check_record
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX, Verifier
from tallystick.network.wire import bounds, json_codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Height

CONTROLS_FORMAT: Final = "tallystick/controls"


class ProvenControls(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An account's state record and the controls on it and its customer, as of a specific block."""

    format: Literal["tallystick/controls"]
    version: Literal[1]
    account: ProvenRecord
    written_height: Height
    """The block that last changed the account. With the seed, it determines `account.blind`."""
    controls: ProvenRecord
    customer: ProvenRecord | None
    """None if the account is not linked to a customer."""

    @property
    def records(self) -> list[ProvenRecord]:
        """The records that are present, in field order."""
        return [self.account, self.controls, *([] if self.customer is None else [self.customer])]


class SignedControls(ProvenControls, frozen=True):
    """A version 2 proof of controls, which consists of signed records."""

    PLACEHOLDERS: ClassVar[Mapping[str, object]] = {"written_height": 0}

    version: Literal[2]  # type: ignore[assignment]  # a later version of the same format
    account: SignedRecord
    controls: SignedRecord
    customer: SignedRecord | None


def build_signed_controls(records: Sequence[SignedRecord]) -> SignedControls:
    """Combine the records of an account, its controls and, if it has one, its customer."""
    account, controls, *customer = records
    return SignedControls(CONTROLS_FORMAT, 2, account, 0, controls, next(iter(customer), None))


def controls_to_bytes(proof: ProvenControls) -> bytes:
    """Serialize a proof of controls as JSON."""
    return json_codec.to_json(proof)


def controls_from_bytes(data: bytes) -> ProvenControls:
    """Parse a proof of controls, or raise `Refused` with OVERSIZED, MALFORMED or NON_CANONICAL."""
    type_ = SignedControls if json_codec.is_version_2(data) else ProvenControls
    return json_codec.from_json(data, type_, 3 * bounds.RECEIPT_BYTES_MAX)


def verify_controls_proof(
    verifier: Verifier, proof: ProvenControls, account: bytes, bank: int
) -> tuple[ControlsRecord, ControlsRecord | None]:
    """Verify a proof, and return the controls of `account` and of its customer, if it has one.

    `bank` is the participant in the account's record. Raises `Refused(BAD_PROOF)` if a record is
    not certified, or is not the one that belongs to the account.
    """
    is_certified = all(check_record(verifier, record).ok for record in proof.records)
    _require(is_certified, "a record is not certified")
    return extract_controls(proof, account, bank)


def extract_controls(
    proof: ProvenControls, account: bytes, bank: int
) -> tuple[ControlsRecord, ControlsRecord | None]:
    """Like `verify_controls_proof`, for a caller that authenticates the records itself."""
    blocks = {(record.block.header, record.block.result) for record in proof.records}
    _require(len(blocks) == 1, "the records' blocks differ")
    # A controls key ends with the account's 16-byte seed.
    prefix, seed = proof.controls.key[:-16], proof.controls.key[-16:]
    keys_match = proof.account.key == ACCOUNT_KEY_PREFIX + account and prefix == CONTROLS + account
    belongs_to_account = keys_match and (
        isinstance(proof, SignedControls)
        or proof.account.blind == derive_blinding_salt(seed, proof.written_height)
    )
    _require(belongs_to_account, "the controls record does not belong to the account")
    account_controls = _decode_controls(proof.controls)
    customer_record = proof.customer
    expected_key = (
        customer_key(bank, account_controls.customer) if account_controls.customer else None
    )
    mismatch_message = "the customer record does not belong to the account"
    if customer_record is None:
        _require(expected_key is None, mismatch_message)
        return account_controls, None
    _require(
        customer_record.key == expected_key and customer_record.value is not None, mismatch_message
    )
    return account_controls, _decode_controls(customer_record)


def _decode_controls(record: ProvenRecord) -> ControlsRecord:
    return ControlsRecord() if record.value is None else CONTROLS_RECORD.decode(record.value)


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise Refused(RejectReason.BAD_PROOF, f"the proof of controls is invalid: {message}")
