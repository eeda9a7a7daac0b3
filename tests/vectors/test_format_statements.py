"""Tests the published account statements with the project's verifier and with an independent one
based only on the specification.
"""

from collections import Counter
from hashlib import sha256
from itertools import pairwise
from typing import Any

import msgspec
import pytest

from tallystick.network.proofs.statement_file import STATEMENT, statement_from_bytes
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.genesis import genesis_from_json
from tests.vectors.test_formats import PUBLISHED, Reader, tagged

STATEMENTS = PUBLISHED["statement"]
GENESIS = genesis_from_json(PUBLISHED["genesis"]["file"].encode())
HOUR_MS = 3_600_000


def test_our_verifier_takes_the_published_statement() -> None:
    statement = statement_from_bytes(STATEMENTS["file"].encode())
    assert STATEMENT.encode(statement).hex() == STATEMENTS["verified"]
    assert verify_statement(statement, GENESIS).ok


@pytest.mark.parametrize("name", STATEMENTS["refused"])
def test_our_verifier_stops_at_the_published_step(name: str) -> None:
    case = STATEMENTS["refused"][name]
    verdict = verify_statement(STATEMENT.decode(bytes.fromhex(case["statement"])), GENESIS)
    assert verdict.failed is not None
    assert verdict.failed.name == case["step"]


# -- independent implementation --


def stranger(statement: list[Any]) -> None:
    """Assert every check that the specification lists for an account statement."""
    format_, version, account, epochs, records, blocks = statement
    assert (format_, version) == ("tallystick/statement", 1)
    reader = Reader(PUBLISHED)
    held = []
    for value, blind, (bucket, steps), proof in records:
        header, result, certificate, anchor, own = proof
        # the map has one record, and each block has its own certificate
        assert (anchor, own, steps) == (None, [], [])
        reader.walk(epochs[: certificate[1]])
        reader.certificate(certificate, header, reader.link(header, result))
        key = b"account/" + account
        leaf = tagged("leaf", blind, len(key).to_bytes(2, "big"), key, value)
        assert bucket == sha256(key).digest() + leaf
        assert tagged("bucket", bucket) == result[0]
        held.append((header, msgspec.msgpack.decode(value)))
    moved, last = [], (held[0][0][4] + 1, -1)
    for proof, entries in blocks:
        header = proof[0]
        for raw, outcome, *paths in entries:
            told = msgspec.msgpack.decode(outcome)
            assert reader.receipt([1, raw, told, *paths, [*proof[:4], epochs]]) == 1
            assert last < (header[4], told[3])
            last = header[4], told[3]
            paid = msgspec.msgpack.decode(raw)
            assert paid[0] in {2, 3}
            assert account in {paid[3], paid[7]}
            out = paid[9] if paid[0] == 3 and paid[3] == account else 0
            came = paid[9] if paid[7] == account else 0
            moved.append((header[4], header[7] // HOUR_MS, paid[8], came, out))
    assert last[0] <= held[-1][0][4]
    for (first, before), (second, after) in pairwise(held):
        assert first[4] < second[4]
        assert second[7] - first[7] <= 86_400_000
        begin = first[7] // HOUR_MS
        balances, sent = Counter(dict(before[6])), sent_since(before, begin)
        for height, hour, asset, came, out in moved:
            if first[4] < height <= second[4]:
                balances[asset] += came - out
                sent[asset, hour] += out
        assert +balances == +Counter(dict(after[6]))
        assert +sent == +sent_since(after, begin)


def sent_since(contents: list[Any], begin: int) -> Counter[tuple[str, int]]:
    """Return the account's outgoing totals by asset and hour, according to its record."""
    hours: Counter[tuple[str, int]] = Counter()
    for asset, (hour, current, _, earlier) in contents[7]:
        for at, minor in [*earlier, [hour, current]]:
            if at >= begin:
                hours[asset, at] = minor
    return hours


def test_a_stranger_takes_the_published_statement() -> None:
    stranger(msgspec.msgpack.decode(bytes.fromhex(STATEMENTS["verified"])))


@pytest.mark.parametrize("name", STATEMENTS["refused"])
def test_a_stranger_refuses_what_is_not_true(name: str) -> None:
    statement = msgspec.msgpack.decode(bytes.fromhex(STATEMENTS["refused"][name]["statement"]))
    with pytest.raises(AssertionError):
        stranger(statement)
