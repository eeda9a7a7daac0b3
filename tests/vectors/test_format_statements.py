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
from tests.vectors.independent_verifier import PUBLISHED, IndependentVerifier, tagged_hash

STATEMENTS = PUBLISHED["statement"]
GENESIS = genesis_from_json(PUBLISHED["genesis"]["file"].encode())
HOUR_MS = 3_600_000


def test_verifier_accepts_published_statement() -> None:
    statement = statement_from_bytes(STATEMENTS["file"].encode())
    assert STATEMENT.encode(statement).hex() == STATEMENTS["verified"]
    assert verify_statement(statement, GENESIS).ok


@pytest.mark.parametrize("name", STATEMENTS["refused"])
def test_invalid_statement_fails_at_documented_verification_step(name: str) -> None:
    case = STATEMENTS["refused"][name]
    verification = verify_statement(STATEMENT.decode(bytes.fromhex(case["statement"])), GENESIS)
    assert verification.failed is not None
    assert verification.failed.name == case["step"]


# -- independent implementation --


def verify_independently(statement: list[Any]) -> None:
    """Assert every check that the specification lists for an account statement."""
    format_, version, account, epochs, records, blocks = statement
    assert (format_, version) == ("tallystick/statement", 1)
    reader = IndependentVerifier(PUBLISHED)
    snapshots = []
    for value, blind, (bucket, steps), proof in records:
        header, result, certificate, anchor, block_epochs = proof
        # the map has one record, and each block has its own certificate
        assert (anchor, block_epochs, steps) == (None, [], [])
        reader.verify_epochs(epochs[: certificate[1]])
        reader.verify_certificate(certificate, header, reader.compute_link(header, result))
        key = b"account/" + account
        leaf = tagged_hash("leaf", blind, len(key).to_bytes(2, "big"), key, value)
        assert bucket == sha256(key).digest() + leaf
        assert tagged_hash("bucket", bucket) == result[0]
        snapshots.append((header, msgspec.msgpack.decode(value)))
    movements, last_position = [], (snapshots[0][0][4] + 1, -1)
    for proof, entries in blocks:
        header = proof[0]
        for raw, outcome, *paths in entries:
            outcome_fields = msgspec.msgpack.decode(outcome)
            assert reader.receipt([1, raw, outcome_fields, *paths, [*proof[:4], epochs]]) == 1
            assert last_position < (header[4], outcome_fields[3])
            last_position = header[4], outcome_fields[3]
            transaction = msgspec.msgpack.decode(raw)
            assert transaction[0] in {2, 3}
            assert account in {transaction[3], transaction[7]}
            sent_minor = transaction[9] if transaction[0] == 3 and transaction[3] == account else 0
            received_minor = transaction[9] if transaction[7] == account else 0
            movements.append(
                (header[4], header[7] // HOUR_MS, transaction[8], received_minor, sent_minor)
            )
    assert last_position[0] <= snapshots[-1][0][4]
    for (start_header, before), (end_header, after) in pairwise(snapshots):
        assert start_header[4] < end_header[4]
        start_hour = start_header[7] // HOUR_MS
        assert all(window[0] <= start_hour + 24 for _, window in after[7])
        balances, sent = Counter(dict(before[6])), sent_by_hour(before, start_hour)
        for height, hour, asset, received_minor, sent_minor in movements:
            if start_header[4] < height <= end_header[4]:
                balances[asset] += received_minor - sent_minor
                sent[asset, hour] += sent_minor
        assert +balances == +Counter(dict(after[6]))
        assert +sent == +sent_by_hour(after, start_hour)


def sent_by_hour(contents: list[Any], start_hour: int) -> Counter[tuple[str, int]]:
    """Return the account's outgoing totals by asset and hour, according to its record."""
    hours: Counter[tuple[str, int]] = Counter()
    for asset, (hour, current, _, earlier) in contents[7]:
        for entry_hour, amount_minor in [*earlier, [hour, current]]:
            if entry_hour >= start_hour:
                hours[asset, entry_hour] = amount_minor
    return hours


def test_independent_verifier_accepts_published_statement() -> None:
    verify_independently(msgspec.msgpack.decode(bytes.fromhex(STATEMENTS["verified"])))


@pytest.mark.parametrize("name", STATEMENTS["refused"])
def test_independent_verifier_rejects_invalid_statements(name: str) -> None:
    statement = msgspec.msgpack.decode(bytes.fromhex(STATEMENTS["refused"][name]["statement"]))
    with pytest.raises(AssertionError):
        verify_independently(statement)
