"""Tests that expiry windows close oldest first, with limited work per block, and that each window's
tree contains exactly its consumed entries.
"""

import pytest
from msgspec.structs import replace

from tallystick.common.errors import InvariantError
from tallystick.contracts.replay_protection import WINDOWS_PER_BLOCK_MAX
from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.network.proofs.expiry_windows import (
    BYTES_ONLY,
    CLOSED_WINDOW,
    ENTRY_BYTES,
    ID_TAKEN,
    OPEN_WINDOW,
    TOOK_ID,
    WINDOWS_KEY,
    WINDOWS_MARK,
    ClosedWindow,
    OpenWindow,
    WindowsMark,
    window_key,
)
from tallystick.network.proofs.merkle import Tree
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.reason_codes import RejectReason
from tests.unit.contracts.ledger import (
    PARAMETERS,
    START_MS,
    FakeLedger,
    FundedLedger,
    make_funded_ledger,
    make_genesis,
    make_witnesses,
    rejection_reason,
)

WINDOW_MS = PARAMETERS.window_ms
LEAVES_PER_BLOCK = 3
"""The number of leaves hashed per block in these tests, equal to the block's transaction limit."""


@pytest.fixture
def funded() -> FundedLedger:
    """Return a ledger in which Alice has funds and the window of the four setup transactions is
    closed.
    """
    funded = make_funded_ledger(
        make_genesis(parameters=replace(PARAMETERS, block_transactions_max=LEAVES_PER_BLOCK))
    )
    ledger = funded.ledger
    ledger.execute(at_ms=START_MS + WINDOW_MS)
    for _ in range(3):
        ledger.execute()
    return funded


def make_payments(place: FundedLedger, until_ms: int, count: int) -> None:
    """Make `count` payments with deadline `until_ms`, one per block."""
    for _ in range(count):
        place.ledger.execute(
            place.ledger.pays(place.alice, place.bob, 1, "alice", until_ms=until_ms)
        )


def read_windows_mark(ledger: FakeLedger) -> WindowsMark:
    return WINDOWS_MARK.decode(ledger.records[WINDOWS_KEY])


def read_closed_window(ledger: FakeLedger, start_ms: int) -> ClosedWindow | None:
    """Return the closed window's record after checking its Merkle root, or None if the window is
    still open.
    """
    value = ledger.records[window_key(start_ms)]
    if len(value) and value[0] == 0x93:
        OPEN_WINDOW.decode(value)
        return None
    window = CLOSED_WINDOW.decode(value)
    tree = Tree(leaf_hashes(sorted(ledger.windows[start_ms])))
    assert (window.count, window.root) == (tree.size, tree.root)
    return window


def test_genesis_state_has_no_earlier_expiry_windows_open() -> None:
    ledger = FakeLedger()
    assert read_windows_mark(ledger) == WindowsMark(1, START_MS, START_MS, 0, 0, b"")


def test_window_entry_flag_records_how_id_was_consumed(funded: FundedLedger) -> None:
    ledger = funded.ledger
    until_ms = ledger.time_ms + 10 * WINDOW_MS
    payment = ledger.pays(funded.alice, funded.bob, 1, "alice", until_ms=until_ms)
    forged = replace(payment, witnesses=make_witnesses("mallory"))
    duplicate = replace(payment, amount_minor=2)
    outcomes = [ledger.execute(transaction)[0] for transaction in (forged, payment, duplicate)]
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        RejectReason.WRONG_KEYS,
        None,
        RejectReason.ID_TAKEN,
    ]
    flags = (BYTES_ONLY, TOOK_ID, ID_TAKEN)
    assert ledger.windows[until_ms] == [
        outcome.account + outcome.id + outcome.digest + flag + outcome.body_id
        for outcome, flag in zip(outcomes, flags, strict=True)
    ]
    # An unauthorized copy sorts before the position of the digest's real entry, so it can neither
    # hide nor imitate that entry.
    assert sorted(ledger.windows[until_ms][:2]) == ledger.windows[until_ms][:2]


def test_expiry_window_is_hashed_one_block_after_it_ends(funded: FundedLedger) -> None:
    ledger, start_ms = funded.ledger, START_MS + WINDOW_MS
    make_payments(funded, start_ms + WINDOW_MS - 1, 2)
    ledger.execute(at_ms=start_ms + WINDOW_MS - 1)
    ledger.execute(at_ms=start_ms + WINDOW_MS)  # the first block after the window ends
    assert read_windows_mark(ledger).current_ms == start_ms + WINDOW_MS
    assert read_closed_window(ledger, start_ms) is None
    ledger.execute()
    assert read_closed_window(ledger, start_ms) is not None
    assert read_windows_mark(ledger).oldest_ms == start_ms + WINDOW_MS


def test_transaction_with_deadline_in_last_millisecond_of_window_is_accepted(
    funded: FundedLedger,
) -> None:
    ledger, last_ms = funded.ledger, START_MS + 2 * WINDOW_MS - 1
    ledger.execute(at_ms=last_ms)
    make_payments(funded, last_ms, 1)
    ledger.execute(at_ms=last_ms + 1)
    block = ledger.block(ledger.pays(funded.alice, funded.bob, 1, "alice", until_ms=last_ms))
    assert check_block(ledger, block) is RejectReason.PAST_DEADLINE


def test_hashing_per_block_is_limited(funded: FundedLedger) -> None:
    ledger, start_ms = funded.ledger, START_MS + 2 * WINDOW_MS
    make_payments(funded, start_ms, 2 * LEAVES_PER_BLOCK + 1)
    ledger.execute(at_ms=start_ms + WINDOW_MS)
    hashed_counts = []
    while read_closed_window(ledger, start_ms) is None:
        ledger.execute()
        hashed_counts.append(read_windows_mark(ledger).hashed)
    assert hashed_counts == [LEAVES_PER_BLOCK, 2 * LEAVES_PER_BLOCK, 0]
    window = read_closed_window(ledger, start_ms)
    assert window is not None
    assert window.count == 2 * LEAVES_PER_BLOCK + 1


def test_one_block_can_close_several_windows(funded: FundedLedger) -> None:
    ledger, first_ms = funded.ledger, START_MS + 2 * WINDOW_MS
    for index in range(5):
        make_payments(funded, first_ms + index * WINDOW_MS, 1)
    ledger.execute(at_ms=first_ms + 20 * WINDOW_MS)
    closed_counts = []
    for _ in range(2):
        ledger.execute()
        closed_counts.append(
            sum(
                read_closed_window(ledger, first_ms + index * WINDOW_MS) is not None
                for index in range(5)
            )
        )
    assert closed_counts == [LEAVES_PER_BLOCK, 5]
    assert (
        read_windows_mark(ledger).oldest_ms == first_ms + 20 * WINDOW_MS
    )  # the remaining windows are empty


def test_windows_after_long_outage_close_incrementally(funded: FundedLedger) -> None:
    """A day of empty windows separates two non-empty ones. Each block examines a limited number of
    windows.
    """
    ledger = funded.ledger
    first_ms = START_MS + 2 * WINDOW_MS
    last_ms = ledger.time_ms + PARAMETERS.max_validity_ms
    make_payments(funded, first_ms, 1)
    make_payments(funded, last_ms, 1)
    ledger.execute(at_ms=last_ms + 1_000 * WINDOW_MS)
    block_count = 0
    while read_windows_mark(ledger).oldest_ms < read_windows_mark(ledger).current_ms:
        previous_oldest_ms = read_windows_mark(ledger).oldest_ms
        ledger.execute()
        block_count += 1
        advanced_ms = read_windows_mark(ledger).oldest_ms - previous_oldest_ms
        assert (
            0 < advanced_ms <= WINDOWS_PER_BLOCK_MAX * WINDOW_MS
            or previous_oldest_ms > last_ms - 64 * WINDOW_MS
        )
    assert block_count == PARAMETERS.max_validity_ms // WINDOW_MS // WINDOWS_PER_BLOCK_MAX + 1
    for start_ms in (first_ms, last_ms):
        assert read_closed_window(ledger, start_ms - start_ms % WINDOW_MS) is not None


def test_windows_close_while_later_windows_grow(funded: FundedLedger) -> None:
    ledger, start_ms = funded.ledger, START_MS + 2 * WINDOW_MS
    make_payments(funded, start_ms, 2 * LEAVES_PER_BLOCK)
    ledger.execute(at_ms=start_ms + WINDOW_MS)
    make_payments(funded, start_ms + 5 * WINDOW_MS, 3)
    assert read_closed_window(ledger, start_ms) is not None
    later_window = OPEN_WINDOW.decode(ledger.records[window_key(start_ms + 5 * WINDOW_MS)])
    assert later_window == OpenWindow(3, 3, later_window.running)


@pytest.mark.parametrize("harm", ["left out", "twice", "out of order", "cut"])
def test_corrupted_window_entries_halt_execution(funded: FundedLedger, harm: str) -> None:
    ledger, start_ms = funded.ledger, START_MS + 2 * WINDOW_MS
    make_payments(funded, start_ms, LEAVES_PER_BLOCK)
    ledger.execute(at_ms=start_ms + WINDOW_MS)
    entries = sorted(ledger.windows[start_ms])
    corrupted = {
        "left out": entries[1:],
        "twice": [entries[0], entries[0], entries[2]],
        "out of order": [entries[1], entries[0], entries[2]],
        "cut": [*entries[:2], entries[2][: ENTRY_BYTES - 1]],
    }[harm]
    ledger.read_window_entries = lambda start, begin, end: corrupted[begin:end]  # type: ignore[method-assign]
    with pytest.raises(InvariantError, match="entries of an expiry window"):
        execute_block(ledger, ledger.block())


def test_window_entries_must_be_in_ascending_order_across_blocks(funded: FundedLedger) -> None:
    ledger, start_ms = funded.ledger, START_MS + 2 * WINDOW_MS
    make_payments(funded, start_ms, 2 * LEAVES_PER_BLOCK)
    ledger.execute(at_ms=start_ms + WINDOW_MS)
    ledger.execute()
    entries = sorted(ledger.windows[start_ms])
    corrupted = [*entries[:LEAVES_PER_BLOCK], entries[0], *entries[LEAVES_PER_BLOCK + 1 :]]
    ledger.read_window_entries = lambda start, begin, end: corrupted[begin:end]  # type: ignore[method-assign]
    with pytest.raises(InvariantError, match="ascend"):
        execute_block(ledger, ledger.block())


def test_transaction_in_closed_window_halts_execution(funded: FundedLedger) -> None:
    ledger = funded.ledger
    late_payment = ledger.pays(funded.alice, funded.bob, 1, "alice", until_ms=START_MS)
    with pytest.raises(InvariantError, match="closed expiry window"):
        execute_block(ledger, ledger.block(late_payment))
