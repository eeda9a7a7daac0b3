"""Tests that the JavaScript and Python verifiers agree on valid, forged and modified non-inclusion
proofs and state records.
"""

import random
from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any

import msgspec
import pytest

from tallystick.network.proofs.json_format import absence_from_bytes, absence_to_bytes
from tallystick.network.proofs.non_inclusion import ABSENCE, check_absence
from tallystick.network.proofs.state_proof import (
    NO_BLIND,
    StateProof,
    Step,
    bucket_hash,
    inner_hash,
    leaf_hash,
    nibble_of,
)
from tallystick.network.proofs.state_records import (
    ProvenRecord,
    check_record,
    record_from_bytes,
    record_to_bytes,
)
from tallystick.network.proofs.verification_result import Verdict
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_from_json
from tests.vectors.test_formats import PUBLISHED
from tests.verifier.other import Other, Short, short
from vectors.examples import Network
from vectors.instructions import Cast
from vectors.non_inclusion import certified, example_entries, shown_of

pytestmark = pytest.mark.campaign

GENESIS = PUBLISHED["genesis"]["file"].encode()
ABSENCES = PUBLISHED["absence"]
FILES = {
    "an-absence": ABSENCES["file"].encode(),
    "a-record": PUBLISHED["records"]["present"].encode(),
    "no-record": PUBLISHED["records"]["absent"].encode(),
}


def verdict_on(file: bytes, verifier: Verifier, absence: bool) -> Verdict:
    if absence:
        return check_absence(verifier, absence_from_bytes(file))
    return check_record(verifier, record_from_bytes(file))


def ours(file: bytes, verifier: Verifier, absence: bool) -> Short:
    try:
        last = verdict_on(file, verifier, absence).checks[-1]
    except Refused as refusal:
        return refusal.reason.code
    return [last.ok, last.name, last.sentence]


def published_absences() -> Iterator[bytes]:
    encoded = [*ABSENCES["verified"].values()]
    encoded += [case["absence"] for case in ABSENCES["refused"].values()]
    for each in encoded:
        yield absence_to_bytes(ABSENCE.decode(bytes.fromhex(each)))
    network = Network()
    closed = shown_of(network, example_entries(network))
    later = [closed.absence(each) for each in Cast(network).kinds()]
    yield from map(absence_to_bytes, later)
    for raw in (b"\x91\x0d", later[0].transaction[:-1]):
        yield absence_to_bytes(msgspec.structs.replace(later[0], transaction=raw))


def test_every_published_absence_gets_our_verdict_sentence_by_sentence(other: Other) -> None:
    files, verifier = list(published_absences()), Verifier(genesis_from_json(GENESIS))
    seen = set()
    for file, theirs in zip(files, other.receipts(GENESIS, files), strict=True):
        mine = verdict_on(file, verifier, absence=True)
        assert [list(each.values()) for each in theirs["checks"]] == [
            [each.name, each.ok, each.sentence] for each in mine.checks
        ]
        assert (theirs["ok"], theirs["exit_code"]) == (mine.ok, mine.exit_code)
        seen.add("VERIFIED" if mine.ok else mine.checks[-1].name)
    assert seen == {"VERIFIED", "transaction", "identity", "closed", "window", "absent"}


KEY, OTHER, VALUE = b"rules", b"members", b"\x01"


def entry(key: bytes) -> bytes:
    return sha256(key).digest() + leaf_hash(key, VALUE)


def above(bucket: bytes, count: int) -> tuple[StateProof, bytes]:
    """Return a proof with one inner node above the bucket for `KEY`, and its root."""
    siblings = bytes(15 * 32)
    at = 32 * nibble_of(sha256(KEY).digest(), 0)
    children = siblings[:at] + bucket_hash(bucket) + siblings[at:]
    proof = StateProof(bucket, (Step(count, siblings),))
    return proof, inner_hash(count.to_bytes(8, "big") + children)


def signed_records() -> Iterator[tuple[str, ProvenRecord]]:
    """Yield records from quorum-signed states, with both canonical and non-canonical proofs."""
    ascending = b"".join(sorted((entry(KEY), entry(OTHER))))
    falling = ascending[64:] + ascending[:64]
    twice = entry(KEY) + entry(KEY)[:32] + bytes(32)
    flat = [("two", ascending), ("falling", falling), ("twice", twice), ("half", ascending[:96])]
    states = [(name, StateProof(bucket, ()), bucket_hash(bucket)) for name, bucket in flat]
    states += [
        (name, *above(bucket, count))
        for name, bucket, count in (
            ("deep", entry(KEY), 33),
            ("few", entry(KEY), 32),
            ("astray", ascending, 40),
            ("nothing", b"", 33),
        )
    ]
    network = Network()
    for name, proof, root in states:
        block = certified(network, root, 1_700_000_001_000)
        for value in (VALUE, None, b"\x02"):
            yield name, ProvenRecord("tallystick/record", 1, KEY, value, NO_BLIND, proof, block)
    hidden = ProvenRecord("tallystick/record", 1, KEY, None, b"\x01" * 32, proof, block)
    yield "a blind of nothing", hidden


def test_a_quorums_state_is_believed_in_its_one_form_only(other: Other) -> None:
    named = list(signed_records())
    files, verifier = [record_to_bytes(record) for _, record in named], Verifier(genesis_from_json(GENESIS))  # fmt: skip
    mine = [ours(file, verifier, absence=False) for file in files]
    assert [short(each) for each in other.receipts(GENESIS, files)] == mine
    believed = [(name, record.value) for (name, record), said in zip(named, mine, strict=True) if said[0] is True]  # fmt: skip
    assert believed == [("two", VALUE), ("deep", VALUE), ("nothing", None)]


@pytest.mark.parametrize("name", FILES)
def test_every_byte_may_be_changed_and_both_say_the_same(other: Other, name: str) -> None:
    """Only whitespace in a record file may change without invalidating it."""
    file, chosen = FILES[name], random.Random(name)
    kinds: tuple[Callable[[int], int], ...] = (
        lambda byte: byte ^ 0x20,
        lambda _: chosen.choice(b'0123456789abcdef",{}[]: \n\\'),
        lambda byte: byte ^ chosen.randrange(1, 256),
    )
    flips = [(at, kind(byte)) for at, byte in enumerate(file) for kind in kinds]
    flips = [(at, byte) for at, byte in flips if file[at] != byte]
    verifier, absence = Verifier(genesis_from_json(GENESIS)), name == "an-absence"
    differ: list[Any] = []
    for (at, byte), theirs in zip(flips, other.flips(GENESIS, file, flips), strict=True):
        changed = file[:at] + bytes([byte]) + file[at + 1 :]
        mine = ours(changed, verifier, absence)
        free = not absence and mine[0] is True and msgspec.json.format(changed, indent=2) + b"\n" == file  # fmt: skip
        if mine != theirs or (mine[0] is True and not free):
            differ.append((at, byte, mine, theirs))
    assert differ == []
    assert len(flips) > 2 * len(file)
