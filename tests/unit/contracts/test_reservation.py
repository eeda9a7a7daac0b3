"""Tests that an idempotency key becomes reusable only after every transaction signed with it has
expired, and that pruning used keys does not affect execution.
"""

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.contracts.deadlines import id_reservation_ms, id_reuse_cutoff_ms
from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Transfer
from tests.unit.contracts.ledger import FakeLedger, FundedLedger, make_funded_ledger, make_genesis

SHORT = Parameters(max_validity_ms=30_000, window_ms=1_000)
RESERVED_MS = 61_000


def make_short_lived_ledger() -> FundedLedger:
    return make_funded_ledger(make_genesis(parameters=SHORT))


def execute_payment(
    fixture: FundedLedger, payment: Transfer, at_ms: int
) -> tuple[Status, RejectReason | None]:
    (outcome,) = fixture.ledger.execute(payment, at_ms=at_ms)
    reason = BY_NUMBER[outcome.reason] if outcome.reason else None
    return Status(outcome.status), reason


def test_id_reservation_ends_at_exact_millisecond() -> None:
    assert id_reservation_ms(SHORT) == RESERVED_MS
    for elapsed_ms, expected in (
        (RESERVED_MS, (Status.REJECTED, RejectReason.ID_TAKEN)),
        (RESERVED_MS + 1, (Status.SETTLED, None)),
    ):
        fixture = make_short_lived_ledger()
        ledger, start_ms = fixture.ledger, fixture.ledger.time_ms
        first = ledger.pays(fixture.alice, fixture.bob, 1, "alice", until_ms=start_ms + 30_000)
        assert execute_payment(fixture, first, start_ms) == (Status.SETTLED, None)
        repeated = replace(first, valid_until_ms=start_ms + elapsed_ms + 30_000)
        assert execute_payment(fixture, repeated, start_ms + elapsed_ms) == expected


def test_transaction_expires_before_its_id_becomes_reusable() -> None:
    """The row that marks a digest as ordered can be pruned with the reservation, because the
    transaction can never be ordered again.
    """
    fixture = make_short_lived_ledger()
    ledger, start_ms = fixture.ledger, fixture.ledger.time_ms
    latest = ledger.pays(fixture.alice, fixture.bob, 1, "alice", until_ms=start_ms + 30_000)
    ledger.execute(latest)
    ledger.ids.clear()
    for at_ms in (
        start_ms + 30_001,
        start_ms + RESERVED_MS,
        start_ms + RESERVED_MS + 1,
        start_ms + 10**9,
    ):
        assert check_block(ledger, ledger.block(latest, at_ms=at_ms)) is RejectReason.PAST_DEADLINE


STEPS = st.lists(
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
@given(STEPS)
def test_pruning_expired_ids_does_not_change_execution(
    plays: list[tuple[int, int, int, bool]],
) -> None:
    unpruned, pruned = make_short_lived_ledger(), make_short_lived_ledger()
    at_ms = unpruned.ledger.time_ms
    settled: dict[bytes, int] = {}
    for number, valid_ms, elapsed_ms, prunes in plays:
        at_ms += elapsed_ms
        payment = unpruned.ledger.pays(
            unpruned.alice,
            unpruned.bob,
            1,
            "alice",
            until_ms=at_ms + valid_ms,
            payment_id=PaymentId(bytes([number]) * 32),
        )
        if prunes:
            prune_free_ids(pruned.ledger)
        blocks = [fixture.ledger.block(payment, at_ms=at_ms) for fixture in (unpruned, pruned)]
        errors = [
            check_block(fixture.ledger, block)
            for fixture, block in zip((unpruned, pruned), blocks, strict=True)
        ]
        assert errors[0] == errors[1]
        if errors[0] is not None:
            continue
        results = [
            execute_block(fixture.ledger, block)
            for fixture, block in zip((unpruned, pruned), blocks, strict=True)
        ]
        assert results[0] == results[1]
        for fixture in (unpruned, pruned):
            fixture.ledger.execute(payment, at_ms=at_ms)
        if results[0].used_ids:
            assert at_ms > settled.get(payment.id, -(10**9)) + RESERVED_MS
            settled[payment.id] = at_ms


def prune_free_ids(ledger: FakeLedger) -> None:
    """Remove the ids that may be pruned at the ledger's current time."""
    since_ms = id_reuse_cutoff_ms(ledger.time_ms, SHORT)
    ledger.ids = {key: row for key, row in ledger.ids.items() if row[0] >= since_ms}
