"""Tests for signed notes and cosignatures: the published example, strict parsing, and which
signature lines count.
"""

from base64 import b64decode

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st

from tallystick.network.proofs.merkle import SIZE_MAX
from tallystick.network.proofs.signed_notes import (
    COSIGNATURE_V1,
    ED25519,
    LogHead,
    NoteKey,
    SignatureLine,
    SignedNote,
    build_cosignature_line,
    build_ed25519_line,
    cosignature_message,
    find_cosignature_time_s,
    parse_note,
    parse_vkey,
    verify_note_signatures,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.keys import verify_vote

HEAD = LogHead("example.com/log", 20_852_163, bytes(range(32)))
LOG = Ed25519PrivateKey.from_private_bytes(b"\x01" * 32)
WITNESS = Ed25519PrivateKey.from_private_bytes(b"\x02" * 32)
LOG_KEY = NoteKey("example.com/log", LOG.public_key().public_bytes_raw())
WITNESS_KEY = NoteKey("w.example/1", WITNESS.public_key().public_bytes_raw(), COSIGNATURE_V1)
TIME_S = 1_679_315_147


def make_note() -> SignedNote:
    log_line = build_ed25519_line(LOG_KEY, LOG.sign(HEAD.text().encode()))
    witness_line = build_cosignature_line(
        WITNESS_KEY, TIME_S, WITNESS.sign(cosignature_message(HEAD, TIME_S))
    )
    return SignedNote(HEAD, (log_line, witness_line))


TEXT = make_note().text().encode()


def test_go_reference_example_has_matching_key_id_and_valid_signature() -> None:
    """The example is from the documentation of `Open` in golang.org/x/mod/sumdb/note."""
    key = parse_vkey("PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW")
    text = (
        b"If you think cryptography is the answer to your problem,\n"
        b"then you don't know what your problem is.\n"
    )
    raw = b64decode(
        "x08go/ZJkuBS9UG/SffcvIAQxVBtiFupLLr8pAcElZInNIuGUgYN1FFYC2pZSNXgKvqfqdngotpRZb6KE6RyyBwJnAM="
    )
    assert (key.type, key.id) == (ED25519, raw[:4])
    assert verify_vote(key.key, text, raw[4:])
    assert key.to_vkey() == "PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW"


def test_note_round_trips_and_lists_signers() -> None:
    parsed = parse_note(TEXT)
    assert parsed == make_note()
    assert verify_note_signatures(parsed, [LOG_KEY, WITNESS_KEY]) == [LOG_KEY, WITNESS_KEY]
    assert find_cosignature_time_s(parsed, WITNESS_KEY) == TIME_S
    assert find_cosignature_time_s(parsed, LOG_KEY) is None


def test_cosignature_covers_timestamp_header() -> None:
    assert cosignature_message(HEAD, TIME_S).startswith(b"cosignature/v1\ntime 1679315147\n")
    assert cosignature_message(HEAD, TIME_S).endswith(HEAD.text().encode())
    retimed_line = build_cosignature_line(
        WITNESS_KEY, TIME_S + 1, make_note().lines[1].signature[8:]
    )
    with pytest.raises(Refused, match=r"signature of .* is invalid"):
        verify_note_signatures(SignedNote(HEAD, (retimed_line,)), [WITNESS_KEY])
    plain_key = NoteKey(WITNESS_KEY.name, WITNESS_KEY.key, ED25519)
    assert plain_key.id != WITNESS_KEY.id
    assert verify_note_signatures(make_note(), [plain_key]) == []


def test_oversized_time_and_wrong_length_line_are_refused() -> None:
    time_s = SIZE_MAX + 1
    far_future_line = build_cosignature_line(
        WITNESS_KEY, time_s, WITNESS.sign(cosignature_message(HEAD, time_s))
    )
    short_line = SignatureLine(WITNESS_KEY.name, WITNESS_KEY.id, bytes(71))
    for line in (far_future_line, short_line):
        with pytest.raises(Refused, match=r"signature of .* is invalid"):
            verify_note_signatures(SignedNote(HEAD, (line,)), [WITNESS_KEY])


def test_unknown_signers_are_ignored() -> None:
    same_name_line = SignatureLine(LOG_KEY.name, b"\0\0\0\0", bytes(64))
    same_id_line = SignatureLine("somebody.else", LOG_KEY.id, bytes(64))
    mixed_note = SignedNote(HEAD, (same_name_line, same_id_line, *make_note().lines))
    assert verify_note_signatures(mixed_note, [LOG_KEY]) == [LOG_KEY]


@given(st.integers(0, len(TEXT) - 1), st.integers(1, 255))
def test_changing_any_byte_invalidates_note(position: int, change: int) -> None:
    tampered = TEXT[:position] + bytes([TEXT[position] ^ change]) + TEXT[position + 1 :]
    try:
        signers = verify_note_signatures(parse_note(tampered), [LOG_KEY, WITNESS_KEY])
    except Refused:
        return
    assert len(signers) < 2  # a changed name or key id turns the line into an unknown signer's


@pytest.mark.parametrize("cut", range(0, len(TEXT), 3))
def test_truncated_note_is_refused_or_lacks_signer(cut: int) -> None:
    try:
        signers = verify_note_signatures(parse_note(TEXT[:cut]), [LOG_KEY, WITNESS_KEY])
    except Refused:
        return
    assert signers == [LOG_KEY]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "a\n1\n",
        HEAD.text(),
        HEAD.text() + "\n",
        HEAD.text().replace("20852163", "020852163") + "\n— a AAAAAAA=\n",
        HEAD.text().replace("20852163", "-1") + "\n— a AAAAAAA=\n",
        HEAD.text().replace("20852163", str(2**63)) + "\n— a AAAAAAA=\n",
        HEAD.text().replace("example.com/log", "") + "\n— a AAAAAAA=\n",
        HEAD.text() + "an extension\n\n— a AAAAAAA=\n",
        HEAD.text() + "\n— a AAAAAAB=\n",  # non-canonical base64 trailing bits
        HEAD.text() + "\n— a+b AAAAAAA=\n",
        HEAD.text() + "\n- a AAAAAAA=\n",
        HEAD.text() + "\n— a AAAA\n",
        HEAD.text() + "\n— a\u00a0b AAAAAAA=\n",
        HEAD.text() + "\n— a AAAAAAA=\r\n",
        HEAD.text() + "\n— a AAAAAAA=",
    ],
)
def test_malformed_checkpoint_is_refused(text: str) -> None:
    with pytest.raises(Refused):
        parse_note(text.encode())


def test_signature_line_count_is_limited() -> None:
    line = "— a AAAAAAA=\n"
    assert (
        len(parse_note((HEAD.text() + "\n" + line * bounds.NOTE_LINES_MAX).encode()).lines) == 256
    )
    with pytest.raises(Refused, match="too many"):
        parse_note((HEAD.text() + "\n" + line * (bounds.NOTE_LINES_MAX + 1)).encode())
    with pytest.raises(Refused):
        parse_note(b"x" * (bounds.NOTE_BYTES_MAX + 1))


@pytest.mark.parametrize(
    "vkey",
    [
        "",
        "a",
        "a+b",
        "a+00000000+AQ==",
        "a b+c74f20a3+ARpc",
        "PeterNeumann+c74f20a4+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW",
    ],
)
def test_malformed_verifier_key_is_refused(vkey: str) -> None:
    with pytest.raises(Refused):
        parse_vkey(vkey)
