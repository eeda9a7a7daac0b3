"""A payment whose hit is lost is not refunded while the ledger may block its funds."""

from datetime import UTC, datetime, timedelta
from os import urandom
from types import SimpleNamespace

import pytest
from sqlalchemy import select

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.sync.gap_filler import GapFiller
from tallystick.services.compliance.stops.blocks import find_lifted_ids
from tallystick.services.compliance.stops.gates import read_refund_facts
from tallystick.services.database.tables.screening import BLOCKED
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.screening import block_coverage
from tests.books.base_states import skip_to_base_state
from tests.books.dialects import DATABASES
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.unit.network.iso20022.samples import DAY, parse_single_message, sample_document
from tests.unit.services.books.web.held_credits import seize
from tests.unit.services.books.web.outgoing_hits import (
    build_refund_gate,
    fund,
    lift_block,
    pass_deadline,
    prepare_payment,
    submit_hit,
)

OVERFLOW_LEVEL = 9
"""The last level at which blocks overflow after `POOLED_RESTRICTIONS_MAX`."""


@pytest.fixture
def level():
    return NEWEST


@pytest.fixture(params=DATABASES)
def gateway(request, tmp_path, monkeypatch, level):
    monkeypatch.setattr(block_coverage, "WAIT_S", 0)
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_receiving_bank(tmp_path, url, level) as bank:
        fund(bank, 4 * AMOUNT_MINOR)
        yield bank


def lose_hits(gateway):
    gateway.run(gateway.database.write(lambda store: store.execute(BLOCKED.delete()).rowcount))


def resend(gateway, raw, amount="12.50", days=0, is_paid=None, height=None, is_instant=False):
    """Return the status of a message that screens clear. Without `raw`, a marker has its id."""
    day = datetime.fromtimestamp(gateway.ledger.now_ms / 1_000, UTC).date() + timedelta(days)
    text = sample_document().replace('"EUR">1250.75', f'"USD">{amount}').replace(DAY, str(day))
    key = decode_canonical(raw).id if raw else urandom(32)
    people = gateway.vault.get_or_create_person("name:debtor")
    row = SimpleNamespace(number=1, key=key, people=people, is_resolved_as_paid=is_paid)
    failure = [(row, parse_single_message(text))], {1: Verdict("RJCT", is_from_marker=not raw)}
    gate = build_refund_gate(gateway, height)
    gate.screening.is_instant = lambda *_: is_instant
    gateway.run(gate.withhold(*failure))
    gateway.run(gateway.bank.screening.background.screen_requests())
    verdict = gateway.run(gate.withhold(*failure))[1]
    return f"{verdict.status} until resolved" if verdict.is_unverifiable else verdict.status


def block_unnoticed(gateway, raw):
    """Have the ledger hold and block a payment, of whose hit the database knows nothing."""
    gateway.scenario.seal("assessed waiting", gateway.flag(raw), raw)
    pass_deadline(gateway)


def test_refund_waits_for_the_books_although_no_restore_is_known(gateway):
    raw = prepare_payment(gateway, "Henrike Aldous", AMOUNT_MINOR)
    understated_height = gateway.ledger.ledger.height
    block_unnoticed(gateway, raw)
    assert resend(gateway, raw) == resend(gateway, raw, height=understated_height) == "PDNG"
    assert resend(gateway, None) == "RJCT"
    gateway.harness.index_new_blocks()
    assert resend(gateway, raw) == "BLCK"
    lift_block(gateway, gateway.scenario.digest(raw))
    assert [resend(gateway, raw), resend(gateway, raw, height=0)] == ["RJCT", "PDNG"]
    gateway.ledger.seal()  # a reviewer could have blocked it again
    assert resend(gateway, raw) == "PDNG"


def test_rejected_recalled_and_expired_payments_are_refunded_once_indexed(gateway):
    rejected = prepare_payment(gateway, "Henrike Aldous", 60_00, options=0)
    recalled, expired = (prepare_payment(gateway, "Henrike Aldous", 60_00) for _ in range(2))
    payments = rejected, recalled, expired
    gateway.scenario.seal("!unfunded queued waiting", *payments)
    gateway.ledger.seal(
        gateway.scenario.make_resolve(gateway.account, recalled, ResolveAction.CANCEL, 60_00)
    )
    gateway.harness.index_new_blocks()
    assert [resend(gateway, raw) for raw in payments] == ["RJCT", "RJCT", "PDNG"]
    pass_deadline(gateway)
    gateway.harness.index_new_blocks()
    assert resend(gateway, expired) == "RJCT"


def test_accepting_a_gap_releases_no_payment_that_it_may_hide(gateway):
    held = submit_hit(gateway, "Halvard Isenkrau", 3_00)
    blocked = prepare_payment(gateway, "Henrike Aldous", AMOUNT_MINOR)
    unfunded = prepare_payment(gateway, "Henrike Aldous", 900_00, options=0)
    gateway.ledger.seal(unfunded)
    block_unnoticed(gateway, blocked)
    lose_hits(gateway)
    skip_to_base_state(gateway.harness)
    unresolved = "PDNG until resolved"
    assert [resend(gateway, raw) for raw in (held, blocked, None)] == ["BLCK", unresolved, "RJCT"]
    filler = GapFiller(gateway.harness.books, None)
    gateway.run(filler.accept_gaps(gateway.run(filler.read_gaps()), "No archive has them."))
    assert resend(gateway, held, is_paid=False) == "BLCK"
    assert resend(gateway, unfunded, "900") == unresolved
    assert resend(gateway, unfunded, "900", is_instant=True) == "BLCK until resolved"
    assert resend(gateway, unfunded, "900", is_paid=False) == "RJCT"
    assert resend(gateway, blocked, is_paid=False) == unresolved
    # The ledger forgets an id, so a marker can take that of a payment from the gap.
    assert [resend(gateway, None, "1", days) for days in (0, 2)] == [unresolved, "RJCT"]
    assert [resend(gateway, None, days=days) for days in (2, 32)] == [unresolved, "RJCT"]
    lift_block(gateway, gateway.scenario.digest(blocked))
    assert resend(gateway, blocked, is_paid=False) == "RJCT"


@pytest.mark.parametrize("level", [OVERFLOW_LEVEL])
def test_lifting_the_overflow_block_releases_its_payments_unless_any_was_seized(
    gateway, monkeypatch
):
    def block_payment():
        block_unnoticed(gateway, raw := prepare_payment(gateway, "Henrike Aldous", AMOUNT_MINOR))
        gateway.harness.index_new_blocks()
        return raw

    monkeypatch.setattr(bounds, "POOLED_RESTRICTIONS_MAX", 1)
    payments = [block_payment(), block_payment()]
    assert [gateway.read_blocked_minor(raw) for raw in payments] == [AMOUNT_MINOR, 0]
    assert [resend(gateway, raw) for raw in payments] == ["BLCK", "BLCK"]
    lift_block(gateway, OVERFLOW_REFERENCE)
    lifted_ids, _ = gateway.run(gateway.harness.books.run_query(find_lifted_ids, ALDER, 0))
    assert decode_canonical(payments[1]).id in lifted_ids
    payments += [block_payment(), block_payment()]
    assert [resend(gateway, raw) for raw in payments] == ["BLCK", "RJCT", "BLCK", "BLCK"]
    seize(gateway, gateway.account, reference=OVERFLOW_REFERENCE)
    lift_block(gateway, OVERFLOW_REFERENCE)
    assert [resend(gateway, raw) for raw in payments] == ["BLCK", "RJCT", "BLCK", "BLCK"]


@pytest.mark.parametrize("gateway", ["sqlite"], indirect=True)
@pytest.mark.parametrize("level", [OVERFLOW_LEVEL])
def test_reading_a_block_takes_no_more_steps_among_20_000(gateway, monkeypatch):
    monkeypatch.setattr(bounds, "POOLED_RESTRICTIONS_MAX", 1)
    hits = {}
    for _ in range(2):
        block_unnoticed(gateway, raw := prepare_payment(gateway, "Henrike Aldous", AMOUNT_MINOR))
        hits[decode_canonical(raw).id] = []
    gateway.harness.index_new_blocks()

    def count_steps(snapshot):
        steps, driver = [], snapshot.connection.connection.driver_connection
        read_refund_facts(snapshot, ALDER, gateway.account.account, hits)  # prepares the statements
        driver.set_progress_handler(lambda: steps.append(1), 1)
        results = read_refund_facts(snapshot, ALDER, gateway.account.account, hits)
        driver.set_progress_handler(None, 0)
        assert [result.has_lost_hit for result in results.values()] == [True, True]
        return len(steps), snapshot.tables.controls.restrictions

    def add_blocks(connection):
        row = connection.execute(select(table).filter_by(reference=OVERFLOW_REFERENCE)).one()
        references = [*(number.to_bytes(32) for number in range(20_000)), *[row.reference] * 500]
        rows = [
            row._asdict() | {"position": position, "reference": reference}
            for position, reference in enumerate(references, row.position + 1)
        ]
        connection.execute(table.insert(), rows)

    step_count, table = gateway.run(gateway.harness.books.run_query(count_steps))
    gateway.run(gateway.database.write(add_blocks))
    assert gateway.run(gateway.harness.books.run_query(count_steps))[0] < 1.1 * step_count
