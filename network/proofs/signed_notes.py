"""Transparency log checkpoints as signed notes, the text format that log witnesses use.

Implements C2SP signed-note, tlog-checkpoint and tlog-cosignature (v1). A note is a text followed by
signature lines, and a checkpoint's text has three lines: origin, tree size and root. This module
provides strict parsing, key ids, validators' Ed25519 signatures and witnesses' cosignatures.

The quorum rule is in `tallystick.network.proofs.checkpoints`. Tiles and the consistency proofs that
witnesses need are in `tallystick.network.proofs.log_tiles`.
"""

import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from tallystick.network.proofs.merkle import SIZE_MAX
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import WHITE_SPACE

ED25519: Final = 0x01
COSIGNATURE_V1: Final = 0x04

_SIGNATURE_PREFIX: Final = "\u2014 "
_SIZE_PATTERN: Final = re.compile(r"0|[1-9][0-9]{0,18}")


@dataclass(frozen=True, slots=True)
class SignatureLine:
    name: str
    """The key's name, which contains no spaces or plus signs."""
    key_id: bytes
    """A 4-byte hint for finding the key. Security does not depend on it."""
    signature: bytes


@dataclass(frozen=True, slots=True)
class LogHead:
    """The content of a log checkpoint. `root` is the RFC 6962 root over the first `size` leaves."""

    origin: str
    size: int
    root: bytes

    def text(self) -> str:
        """Return the signed text: three lines, each ending in a newline."""
        return f"{self.origin}\n{self.size}\n{b64encode(self.root).decode()}\n"


@dataclass(frozen=True, slots=True)
class SignedNote:
    """A log checkpoint with its signature lines, not yet verified."""

    head: LogHead
    lines: tuple[SignatureLine, ...]

    def text(self) -> str:
        """Return the complete text of the note, including signatures."""
        return self.head.text() + "\n" + "".join(map(_format_signature_line, self.lines))


@dataclass(frozen=True, slots=True)
class NoteKey:
    """A trusted public key for signed notes, with the name under which it signs."""

    name: str
    key: bytes
    """The 32-byte Ed25519 public key."""
    type: int = ED25519

    @property
    def id(self) -> bytes:
        return compute_key_id(self.name, self.type, self.key)

    def to_vkey(self) -> str:
        """Return the verifier key string for witnesses and monitors: name+id+base64(type ‖ key)."""
        return f"{self.name}+{self.id.hex()}+{b64encode(bytes([self.type]) + self.key).decode()}"


def compute_key_id(name: str, type_: int, key: bytes) -> bytes:
    """Return a note key's id: the first 4 bytes of SHA-256(name ‖ 0x0A ‖ type ‖ key)."""
    return sha256(name.encode() + b"\n" + bytes([type_]) + key).digest()[:4]


def parse_vkey(text: str) -> NoteKey:
    """Parse a verifier key string (see `NoteKey.to_vkey`), or raise `Refused(MALFORMED)`."""
    parts = text.split("+", 2)
    if len(parts) != 3 or not is_valid_key_name(parts[0]):
        raise Refused(RejectReason.MALFORMED, "a verifier key must have the form name+id+base64")
    name, key_id_hex, key_base64 = parts
    raw = _decode_base64(key_base64)
    if len(raw) != 33 or raw[0] not in (ED25519, COSIGNATURE_V1):
        raise Refused(RejectReason.MALFORMED, "the verifier key is not an Ed25519 key")
    key = NoteKey(name, key=raw[1:], type=raw[0])
    if key.id.hex() != key_id_hex:
        raise Refused(
            RejectReason.MALFORMED, "the verifier key's id does not match its name and key"
        )
    return key


def is_valid_key_name(name: str) -> bool:
    """Return whether a key name is non-empty, without spaces, plus signs or control characters."""
    return (
        name != ""
        and "+" not in name
        and not any(char in WHITE_SPACE or char < " " for char in name)
    )


def build_ed25519_line(key: NoteKey, signature: bytes) -> SignatureLine:
    """Build the signature line for a 64-byte Ed25519 signature of the note's text."""
    return SignatureLine(key.name, key.id, signature)


def cosignature_message(head: LogHead, time_s: int) -> bytes:
    """Return the bytes that a log witness cosigns.

    They state that, at `time_s`, this is the largest consistent tree that the witness has seen.
    """
    return f"cosignature/v1\ntime {time_s}\n{head.text()}".encode()


def build_cosignature_line(key: NoteKey, time_s: int, signature: bytes) -> SignatureLine:
    """Build a witness's signature line from a 64-byte signature of `cosignature_message`."""
    return SignatureLine(key.name, key.id, time_s.to_bytes(8, "big") + signature)


def verify_note_signatures(note: SignedNote, keys: Iterable[NoteKey]) -> list[NoteKey]:
    """Return the keys that signed a note, in the order of `keys`.

    Lines from unknown keys are ignored, as the format requires. An invalid signature for a known
    key raises `Refused(BAD_CERTIFICATE)`, because the whole note is then untrustworthy.
    """
    text = note.head.text().encode()
    signers: list[NoteKey] = []
    for key in keys:
        lines = [line for line in note.lines if (line.name, line.key_id) == (key.name, key.id)]
        for line in lines:
            if not _is_valid_signature(key, note.head, text, line.signature):
                raise Refused(
                    RejectReason.BAD_CERTIFICATE,
                    f"the signature of {key.name} ({key.id.hex()}) is invalid",
                )
        if lines:
            signers.append(key)
    return signers


def find_cosignature_time_s(note: SignedNote, witness: NoteKey) -> int | None:
    """Return the unverified Unix time of a witness's cosignature, or None if there is none."""
    for line in note.lines:
        if (line.name, line.key_id) == (witness.name, witness.id) and len(line.signature) == 72:
            return int.from_bytes(line.signature[:8], "big")
    return None


def _is_valid_signature(key: NoteKey, head: LogHead, text: bytes, signature: bytes) -> bool:
    if key.type == ED25519:
        return verify_vote(key.key, text, signature)
    if len(signature) != 72:
        return False
    time_s = int.from_bytes(signature[:8], "big")
    message = cosignature_message(head, time_s)
    return time_s <= SIZE_MAX and verify_vote(key.key, message, signature[8:])


def parse_note(data: bytes) -> SignedNote:
    """Parse a signed note without verifying it. Raises `Refused` with OVERSIZED or MALFORMED."""
    if len(data) > bounds.NOTE_BYTES_MAX:
        raise Refused(RejectReason.OVERSIZED, bytes=len(data), bytes_max=bounds.NOTE_BYTES_MAX)
    try:
        text = data.decode()
    except UnicodeDecodeError:
        raise Refused(RejectReason.MALFORMED, "the note is not valid UTF-8") from None
    if any(char < " " and char != "\n" for char in text):
        raise Refused(RejectReason.MALFORMED, "the note contains control characters")
    body, separator, signature_text = text.rpartition("\n\n")
    if not separator or not signature_text.endswith("\n"):
        raise Refused(
            RejectReason.MALFORMED,
            "the note must end with a blank line followed by signature lines",
        )
    lines = signature_text[:-1].split("\n")
    if len(lines) > bounds.NOTE_LINES_MAX:
        raise Refused(RejectReason.OVERSIZED, "the note has too many signatures")
    return SignedNote(parse_log_head(body + "\n"), tuple(map(_parse_signature_line, lines)))


def parse_log_head(text: str) -> LogHead:
    """Parse the three lines of a checkpoint.

    Extension lines are rejected, because Tallystick writes none and monitors could not audit them.
    """
    parts = text.split("\n")
    if len(parts) != 4 or parts[3]:
        raise Refused(
            RejectReason.MALFORMED,
            "a checkpoint must have exactly three lines: origin, size and root",
        )
    origin, size, root = parts[:3]
    if not origin or _SIZE_PATTERN.fullmatch(size) is None or int(size) > SIZE_MAX:
        raise Refused(RejectReason.MALFORMED, "the checkpoint's origin or size is invalid")
    root_hash = _decode_base64(root)
    if len(root_hash) != 32:
        raise Refused(RejectReason.MALFORMED, "the checkpoint's root must be 32 bytes")
    return LogHead(origin, int(size), root_hash)


def _format_signature_line(line: SignatureLine) -> str:
    return f"{_SIGNATURE_PREFIX}{line.name} {b64encode(line.key_id + line.signature).decode()}\n"


def _parse_signature_line(text: str) -> SignatureLine:
    name, separator, encoded = text.removeprefix(_SIGNATURE_PREFIX).partition(" ")
    if not text.startswith(_SIGNATURE_PREFIX) or not separator or not is_valid_key_name(name):
        raise Refused(
            RejectReason.MALFORMED,
            "a signature line must consist of an em dash, a name and a signature",
        )
    raw = _decode_base64(encoded)
    if len(raw) < 5:
        raise Refused(RejectReason.MALFORMED, "a signature line is too short")
    return SignatureLine(name, raw[:4], raw[4:])


def _decode_base64(text: str) -> bytes:
    """Decode standard base64, rejecting non-canonical encodings."""
    try:
        raw = b64decode(text, validate=True)
    except (Base64Error, ValueError):
        raise Refused(RejectReason.MALFORMED, "invalid base64") from None
    if b64encode(raw).decode() != text:
        raise Refused(
            RejectReason.NON_CANONICAL, "non-canonical base64: the trailing bits must be zero"
        )
    return raw
