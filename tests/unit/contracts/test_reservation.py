"""Tests that an idempotency key becomes reusable only after every transaction signed with it has
expired, and that pruning used keys does not affect execution.
"""

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.contracts import check_block, execute_block, id_reserved_ms, reserved_since_ms
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Transfer
from tests.unit.contracts.ledger import Ledger, Town, genesis_of, town

SHORT = Parameters(max_validity_ms=30_000, window_ms=1_000)
RESERVED_MS = 61_000


def short_town() -> Town:
    return town(genesis_of(parameters=SHORT))


def status_of(place: Town, payment: Transfer, at_ms: int) -> tuple[Status, RejectReason | None]:
    (outcome,) = place.ledger.play(payment, at_ms=at_ms)
    reason = BY_NUMBER[outcome.reason] if outcome.reason else None
    return Status(outcome.status), reason


def test_an_id_stays_taken_to_the_millisecond_and_is_free_after_it() -> None:
    assert id_reserved_ms(SHORT) == RESERVED_MS
    for late_ms, wanted in (
        (RESERVED_MS, (Status.REJECTED, RejectReason.ID_TAKEN)),
        (RESERVED_MS + 1, (Status.SETTLED, None)),
    ):
        place = short_town()
        ledger, began_ms = place.ledger, place.ledger.time_ms
        first = ledger.pays(place.alice, place.bob, 1, "alice", until_ms=began_ms + 30_000)
        assert status_of(place, first, began_ms) == (Status.SETTLED, None)
        again = replace(first, valid_until_ms=began_ms + late_ms + 30_000)
        assert status_of(place, again, began_ms + late_ms) == wanted


def test_a_digest_is_past_its_deadline_long_before_its_id_is_free() -> None:
    """The row that marks a digest as ordered can be pruned with the reservation, because the
    transaction can never be ordered again.
    """
    place = short_town()
    ledger, began_ms = place.ledger, place.ledger.time_ms
    latest = ledger.pays(place.alice, place.bob, 1, "alice", until_ms=began_ms + 30_000)
    ledger.play(latest)
    ledger.ids.clear()
    for at_ms in (began_ms + 30_001, began_ms + RESERVED_MS, began_ms + RESERVED_MS + 1, began_ms + 10**9):  # fmt: skip
        assert check_block(ledger, ledger.block(latest, at_ms=at_ms)) is RejectReason.PAST_DEADLINE


PLAYS = st.lists(
    st.tuples(
        st.integers(0, 2),  # idempotency key
        st.integers(0, 30_000),  # deadline, relative to the block time
        st.one_of(st.integers(0, 3_000), st.integers(RESERVED_MS - 2, RESERVED_MS + 2)),
        st.booleans(),  # whether the second ledger prunes at this point
    ),
    min_size=2,
    max_size=25,
)


@settings(deadline=None)
@given(PLAYS)
def test_whoever_has_forgotten_free_ids_decides_like_everybody_else(
    plays: list[tuple[int, int, int, bool]],
) -> None:
    whole, pruned = short_town(), short_town()
    at_ms = whole.ledger.time_ms
    settled: dict[bytes, int] = {}
    for number, valid_ms, later_ms, forgets in plays:
        at_ms += later_ms
        payment = whole.ledger.pays(
            whole.alice,
            whole.bob,
            1,
            "alice",
            until_ms=at_ms + valid_ms,
            payment_id=PaymentId(bytes([number]) * 32),
        )
        if forgets:
            forget(pruned.ledger)
        blocks = [place.ledger.block(payment, at_ms=at_ms) for place in (whole, pruned)]
        faults = [
            check_block(place.ledger, block)
            for place, block in zip((whole, pruned), blocks, strict=True)
        ]
        assert faults[0] == faults[1]
        if faults[0] is not None:
            continue
        results = [
            execute_block(place.ledger, block)
            for place, block in zip((whole, pruned), blocks, strict=True)
        ]
        assert results[0] == results[1]
        for place in (whole, pruned):
            place.ledger.play(payment, at_ms=at_ms)
        if results[0].taken:
            assert at_ms > settled.get(payment.id, -(10**9)) + RESERVED_MS
            settled[payment.id] = at_ms


def forget(ledger: Ledger) -> None:
    """Remove the ids that may be pruned at the ledger's current time."""
    since_ms = reserved_since_ms(ledger.time_ms, SHORT)
    ledger.ids = {key: row for key, row in ledger.ids.items() if row[0] >= since_ms}
