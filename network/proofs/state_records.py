"""Proofs of a single state record, such as an account or the AML limits, or of its non-existence.

This module defines the file format and the names by which records are requested. State hashing is
in `tallystick.network.proofs.state_proof`, and verification is in
`tallystick.network.proofs.verifier`. Record contents are specified in
docs/reference/wire-formats.md, section 5.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import ClassVar, Final, Literal

from msgspec import Struct

from tallystick.network.proofs.cosignatures import Cosignatures
from tallystick.network.proofs.hex_repr import format_value
from tallystick.network.proofs.receipts import BlockProof, EpochStep, VersionedCodec
from tallystick.network.proofs.signed_reads import (
    NO_STATE_PROOF,
    build_record_statement,
    check_quorum_statement,
)
from tallystick.network.proofs.state_proof import NO_BLIND, StateProof
from tallystick.network.proofs.verification_result import (
    EXIT_NOT_VERIFIED,
    Verdict,
    check_well_formed,
    run_checks,
)
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX, Verifier
from tallystick.network.wire import bounds, json_codec
from tallystick.network.wire.blocks import Hash, compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason

FORMAT: Final = "tallystick/record"

_NAME_PATTERN: Final = re.compile(
    r"(?P<of>account/|tier/|signing-limits/|limit-signers/|key-origin/)(?P<account>[0-9a-f]{40})"
    r"|asset/[A-Z][A-Z0-9]{2,11}|role/[a-z-]{1,24}|assets|rules|members"
    r"|limits/[A-Z][A-Z0-9]{2,11}|controls-from|incoming-findings|calendar/[A-Z][A-Z0-9]{2,11}"
    r"|authority-keys|banks"
)
_BANK_NAME_PATTERN: Final = re.compile(
    r"(?P<of>[a-z-]+/)(?P<bank>[0-9]{1,10})(/(?P<rest>[A-Za-z0-9-]{1,64}))?"
)


TIER_KEY: Final = b"tier/"
"""The key prefix of account tier records."""

SIGNING_LIMITS_KEY: Final = b"signing-limits/"
"""The key prefix of signing limit records."""

LIMIT_SIGNERS_KEY: Final = b"limit-signers/"
"""The key prefix of the records that name the keys that may use signing limits."""

KEY_ORIGIN: Final = b"key-origin/"
"""The key prefix of the records that say who vouches for an account's keys."""

PER_ACCOUNT_PREFIXES: Final = (
    ACCOUNT_KEY_PREFIX,
    TIER_KEY,
    SIGNING_LIMITS_KEY,
    KEY_ORIGIN,
    LIMIT_SIGNERS_KEY,
)
"""The key prefixes of named records that belong to one account. Its id follows the prefix."""

APPOINTED_KEY: Final = b"appointed/"
"""The key prefix of reviewer appointment records."""

_RECOVERY_KEY: Final = b"recovery/"
_HEX_SUFFIX_PREFIXES: Final = (b"customer/", b"waiting/")
_BANK_KEY_PATTERNS: Final = {
    **dict.fromkeys((APPOINTED_KEY, _RECOVERY_KEY, b"departure/"), re.compile("")),
    b"former-thresholds/": re.compile(""),
    b"bank-limits/": re.compile("[A-Z][A-Z0-9]{2,11}"),
    b"queue/": re.compile("[A-Z][A-Z0-9]{2,11}"),
    b"bank-role/": re.compile("[a-z-]{1,24}"),
    **dict.fromkeys(_HEX_SUFFIX_PREFIXES, re.compile("[0-9a-f]{64}")),
}
"""The key prefixes of named records that belong to one bank, with the form of the name's last part.
The bank's number follows the prefix.
"""


class ProvenRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A state record as of a certified block, with its proof."""

    format: Literal["tallystick/record"]
    version: Literal[1]
    key: bytes
    value: bytes | None
    """The record's value, or None if the record did not exist."""
    blind: Hash
    """The blinding value of an account record. Zeros for other records and for missing ones."""
    state: StateProof
    block: BlockProof

    def __repr__(self) -> str:
        """Return a short summary. Use `record_to_bytes` for the full proof."""
        name = format_record_key(self.key)
        height = self.block.header.height
        return f"ProvenRecord({name}, value={format_value(self.value)}, height={height})"


class SignedRecord(ProvenRecord, frozen=True):
    """A version 2 record, in which validators' signatures replace the Merkle proof.

    A confidential network returns it. `blind` and `state` are empty, and the file omits them.
    """

    PLACEHOLDERS: ClassVar[Mapping[str, object]] = {"blind": NO_BLIND, "state": NO_STATE_PROOF}

    version: Literal[2]  # type: ignore[assignment]  # a later version of the same format
    epoch_step: EpochStep | None
    """The change that ended the block's epoch, if the signers belong to the next one."""
    signatures: Cosignatures
    """A node's response has one signature. Offline verification requires a quorum's."""


PROVEN_RECORD: Final = VersionedCodec(ProvenRecord, SignedRecord, b"\x99", bounds.RECEIPT_BYTES_MAX)
"""The binary codec for records. Version 1 has seven fields and version 2 has nine."""


def record_to_statement(record: ProvenRecord) -> bytes:
    """Return the statement that validators sign for a record."""
    header = record.block.header
    link = compute_link(header, record.block.result)
    return build_record_statement(
        header.chain, header.lane, header.height, link, record.key, record.value
    )


def parse_record_name(name: str) -> bytes:
    """Convert a record name to its state key, or raise `Refused(BAD_REQUEST)`.

    Valid names are `account/ID`, `tier/ID`, `asset/CODE`, `role/NAME`, `appointed/BANK`, `assets`,
    `waiting/BANK/DIGEST`, `rules` and `members`, where ID is 40 hex digits. From protocol level 4,
    there are also `limits/CODE`, `bank-limits/BANK/CODE`, `bank-role/BANK/NAME`,
    `customer/BANK/PSEUDONYM` (64 hex digits), `controls-from` and `incoming-findings`. Level 6
    adds `queue/BANK/CODE` and `calendar/CODE`, and level 7 `authority-keys`,
    `signing-limits/ID`, `banks`, `recovery/BANK` and `departure/BANK`. Level 8 adds
    `former-thresholds/BANK` and `key-origin/ID`, and level 9 `limit-signers/ID`.
    """
    if (key := _parse_bank_record_name(name)) is not None:
        return key
    match = _NAME_PATTERN.fullmatch(name)
    if match is None:
        raise Refused(
            RejectReason.BAD_REQUEST,
            f"{name!r} is not a record name; use account/ID (40 hex digits), asset/CODE, "
            "role/NAME, rules or members",
        )
    account = match["account"]
    if account is None:
        return name.encode()
    prefix = match["of"]
    return prefix.encode() + bytes.fromhex(account)


def _parse_bank_record_name(name: str) -> bytes | None:
    match = _BANK_NAME_PATTERN.fullmatch(name)
    if match is None or int(match["bank"]) >= 2**32:
        return None
    prefix = match["of"].encode()
    suffix_text = match["rest"] or ""
    if prefix not in _BANK_KEY_PATTERNS or not _BANK_KEY_PATTERNS[prefix].fullmatch(suffix_text):
        return None
    suffix = bytes.fromhex(suffix_text) if prefix in _HEX_SUFFIX_PREFIXES else suffix_text.encode()
    return prefix + int(match["bank"]).to_bytes(4, "big") + suffix


def find_record_owner_bank(key: bytes) -> int | None:
    """Return the bank that a named record is confidential to, or None if it is not a bank's."""
    return None if key.startswith(_RECOVERY_KEY) else _parse_key_bank(key)


def _parse_key_bank(key: bytes) -> int | None:
    prefix, slash, rest = key.partition(b"/")
    return int.from_bytes(rest[:4], "big") if prefix + slash in _BANK_KEY_PATTERNS else None


def format_record_key(key: bytes) -> str:
    """Convert a state key to its record name, or to hex if it has no name."""
    for account_prefix in PER_ACCOUNT_PREFIXES:
        if key.startswith(account_prefix):
            return f"{account_prefix.decode()}{key.removeprefix(account_prefix).hex()}"
    if (bank := _parse_key_bank(key)) is not None:
        prefix, _, bank_and_suffix = key.partition(b"/")
        raw_suffix = bank_and_suffix[4:]
        if key.startswith(_HEX_SUFFIX_PREFIXES):
            suffix = raw_suffix.hex()
        else:
            suffix = raw_suffix.decode("ascii", "replace")
        name = f"{prefix.decode()}/{bank}/{suffix}".removesuffix("/")
        return name if _parse_bank_record_name(name) == key else key.hex()
    name = key.decode("ascii", "replace")
    return name if _NAME_PATTERN.fullmatch(name) else key.hex()


def record_to_bytes(record: ProvenRecord) -> bytes:
    """Serialize a record proof as a JSON file with named fields and lowercase hex."""
    return json_codec.to_json(record)


def record_from_bytes(data: bytes) -> ProvenRecord:
    """Parse a record proof file, or raise `Refused` with OVERSIZED, MALFORMED or NON_CANONICAL."""
    type_ = SignedRecord if json_codec.is_version_2(data) else ProvenRecord
    return json_codec.from_json(data, type_, bounds.RECEIPT_BYTES_MAX)


def verify_record(record: ProvenRecord, genesis: Genesis) -> Verdict:
    """Verify a state record proof offline, trusting only the genesis document.

    Args:
        record: The record and its proof.
        genesis: The network's genesis document.

    Returns:
        A `Verdict` whose `ok` is True if the record had this value after the proof's block.

    Raises:
        Refused: The genesis document has no valid validator set.
    """
    return check_record(Verifier(genesis), record)


def check_record(verifier: Verifier, record: ProvenRecord) -> Verdict:
    """Verify a state record's proof with an existing `Verifier`, which may have the block cached.

    Otherwise the same as `verify_record`.
    """
    if isinstance(record, SignedRecord):
        return _check_signed_record(verifier, record)
    return verifier.record(record.key, record.value, record.blind, record.state, record.block)


def _check_signed_record(verifier: Verifier, record: SignedRecord) -> Verdict:
    def check_signers() -> str:
        signers_summary = check_quorum_statement(
            verifier,
            record.block,
            record.epoch_step,
            record.signatures,
            record_to_statement(record),
        )
        contents = "no such record" if record.value is None else "exactly this record"
        height = record.block.header.height
        return f"{signers_summary} that the state after height {height} contains {contents}"

    checks = run_checks([("form", lambda: check_well_formed(PROVEN_RECORD, record))])
    if not checks[-1].ok:
        return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
    block_result = verifier.block(record.block)
    checks = block_result.checks
    if block_result.ok:
        checks += run_checks([("signers", check_signers)])
    if not checks[-1].ok:
        return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
    return replace(block_result, checks=checks)
