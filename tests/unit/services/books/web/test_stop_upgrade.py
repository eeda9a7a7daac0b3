"""The stopped payments of release 0.6.0 keep their meaning, and the plan lists its faults."""

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

from tallystick.deploy.upgrade.stopped_amounts import describe_stopped_amounts
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.stops import store
from tallystick.services.compliance.stops.orders import confirm_hit
from tallystick.services.database.migrations.versions import stop_facts
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.iso.store.message_store import State
from tests.books.dialects import DATABASES
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.books.released_schemas import revert_stopped_columns
from tests.unit.services.books.web.held_credits import hold_back
from tests.unit.services.books.web.outgoing_hits import (
    fund,
    lift_block,
    pass_deadline,
    read_status,
    store_message,
    submit_hit,
)


@pytest.fixture(params=DATABASES)
def gateway(request, tmp_path):
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_receiving_bank(tmp_path, url) as receiving_bank:
        yield receiving_bank


def store_old_states(connection, states):
    revert_stopped_columns(connection)
    statement = sa.text(f"UPDATE {STOPPED.name} SET state = :state WHERE digest = :digest")
    connection.execute(statement, [{"digest": key, "state": states[key]} for key in states])


def migrate(connection):
    with Operations.context(MigrationContext.configure(connection)):
        stop_facts.upgrade()


def test_migration_converts_each_state_and_blocks_what_was_wrongly_unblocked(gateway):
    bank, digest = gateway.bank, gateway.scenario.digest
    fund(gateway, 4 * AMOUNT_MINOR)
    blocked_debit = submit_hit(gateway, "Halvard Isenkrau", AMOUNT_MINOR)
    lifted_debit = submit_hit(gateway, "Brisca Nolvaren", AMOUNT_MINOR)
    pass_deadline(gateway)
    bank.decide("Brisca Nolvaren", "clear_hit")
    lift_block(gateway, digest(lifted_debit))
    delivered = hold_back(gateway, "Korvath Dulsimer")
    bank.decide("Korvath Dulsimer", "clear_hit")
    returning = hold_back(gateway, "Zandor Quellish")
    bank.decide("Zandor Quellish", "confirm_hit")
    gateway.decide_payment("Zandor Quellish", "return_payment")
    unsigned = hold_back(gateway, "Malvern Ostrakh")
    bank.decide("Malvern Ostrakh", "confirm_hit")
    unblocked, undelivered = (
        hold_back(gateway, "Ravenko Stellmire"),
        gateway.receive("Ravenko Stellmire"),
    )
    for incoming in unblocked, undelivered:
        fields = {"reference": digest(incoming.raw), "lift": int(RestrictionFlag.BLOCK_AMOUNT)}
        lift = gateway.scenario.make_restriction(
            gateway.scenario.attester, gateway.account, 0, **fields
        )
        gateway.scenario.seal("lifted", lift)
    gateway.harness.index_new_blocks()
    conversions = {
        digest(blocked_debit): ("ended", "held"),
        digest(lifted_debit): ("ended", "released"),
        digest(delivered.raw): ("released", "released"),
        digest(returning.raw): ("return_sent", "returning"),
        digest(unsigned.raw): ("returning", "held"),
        digest(unblocked.raw): ("held", "held"),
        digest(undelivered.raw): ("released", "held"),
    }
    states = {key: state for key, (state, _) in conversions.items()}
    gateway.run(gateway.database.write(store_old_states, states))

    plan = gateway.run(describe_stopped_amounts(gateway.harness.books, ALDER))
    listed = [[key for key in states if key.hex() in paragraph] for paragraph in plan]
    assert listed == [[digest(unsigned.raw)], [digest(unblocked.raw), digest(undelivered.raw)]]
    assert "blocks them again" in plan[1]
    assert "12.50 USD on account" in plan[1]

    gateway.run(gateway.database.write(migrate))
    gateway.restart()
    gateway.pass_block_deadline()
    gateway.work()
    rows = gateway.run(gateway.database.read(store.load_by_digest, ALDER, states))
    assert {row.digest: (states[row.digest], row.last_phase) for row in rows} == conversions
    assert {gateway.read_blocked_minor(item.raw) for item in (unblocked, undelivered)} == {
        AMOUNT_MINOR
    }
    assert gateway.pay_return(returning)
    gateway.work()
    assert gateway.read_payment("Zandor Quellish")["phase"] == "returned"
    assert gateway.run(describe_stopped_amounts(gateway.harness.books, ALDER)) == []


@pytest.mark.parametrize("owner", ["ledger", "attester", "nobody"])
def test_old_rejection_under_a_confirmed_hit_becomes_blck(gateway, owner):
    name = "Halvard Isenkrau"
    blocked_minor = 0 if owner == "nobody" else AMOUNT_MINOR
    if blocked_minor:
        fund(gateway, blocked_minor)
    raw = submit_hit(gateway, name, AMOUNT_MINOR)
    digest = gateway.scenario.digest(raw)
    pass_deadline(gateway)
    if owner == "attester":
        lift_block(gateway, digest)
    hit_id, now_ms = gateway.bank.find_hit(name)[1]["id"], gateway.ledger.now_ms + 1
    gateway.run(gateway.database.write(confirm_hit, ALDER, hit_id, now_ms))
    gateway.work()
    gateway.run(gateway.database.write(store_old_states, {digest: "ended"}))
    gateway.run(gateway.database.write(store_message, raw, State.ENDED, "RJCT"))

    (paragraph,) = gateway.run(describe_stopped_amounts(gateway.harness.books, ALDER))
    assert digest.hex() in paragraph
    assert "RJCT" in paragraph

    gateway.run(gateway.database.write(migrate))
    gateway.restart()
    gateway.pass_block_deadline()
    assert read_status(gateway, raw) == "BLCK"
    gateway.work()
    assert (read_status(gateway, raw), gateway.read_blocked_minor(raw)) == ("BLCK", blocked_minor)
    assert (gateway.read_payment(name)["phase"] == "may_be_released") == bool(blocked_minor)
