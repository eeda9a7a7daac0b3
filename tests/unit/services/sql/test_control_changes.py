"""Every change to a control, a bank or a pending payment wakes their watchers. No payment does."""

from unittest.mock import AsyncMock, Mock

import pytest
from sqlalchemy import select

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Attest, Subject
from tallystick.network.wire.transactions.controls import Assessment, PauseAction, RestrictionFlag
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.screening.enforcement import HitEnforcement
from tallystick.services.iso.payment.freeze_watch import FreezeWatch
from tallystick.services.iso.payment.pending_watch import PendingWatch
from tallystick.services.iso.payment.suspension_watch import SuspensionWatch
from tallystick.services.sql.changes import CHANNEL, Topic
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import ALDER, initialize_from_template
from tests.books.member_banks import shared_bank_scenario
from tests.books.settlement import DAY_MS, build_settlement_scenario


def build_control_scenario():
    """Add every kind of restriction and its lift, a pause, and the end of a pending payment."""
    scenario = build_settlement_scenario()
    ledger, holder = scenario.fake_ledger, scenario.second
    alder = ledger.get_root_holder(ALDER)
    for flag in RestrictionFlag:
        amount = {"asset": "USD", "amount_minor": 1} if flag is RestrictionFlag.BLOCK_AMOUNT else {}
        for terms in [amount] if amount else [{}, {"whole_customer": True}]:
            scenario.seal("added", scenario.make_restriction(alder, holder, flag, **terms))
            terms = {"whole_customer": terms.get("whole_customer", False), "lift": int(flag)}
            scenario.seal("lifted", scenario.make_restriction(alder, holder, 0, **terms))
    scenario.seal("pending", pending := scenario.make_authorization(1_00))
    for action in PauseAction:
        fields = {"subject": int(Subject.PAUSE), "value": int(action)}
        ledger.seal(
            scenario.make_transaction(
                Attest, scenario.attester, basis=scenario.digest(pending), **fields
            )
        )
    ledger.now_ms += 2 * DAY_MS
    ledger.seal()
    return scenario


async def index_each_block(ledger, folder):
    """Return whether each block changed a watched table, and whether it announced a change."""

    def read_rows(connection):
        return [connection.execute(select(table)).all() for table in watched]

    def write_block(connection, block):
        before = read_rows(connection)
        writer.write(connection, [block])
        return read_rows(connection) != before, Topic.CONTROLS in connection.info[CHANNEL]

    database, writer = open_database(f"sqlite:///{folder}/books.sqlite"), BlockWriter()
    await initialize_from_template(database, ledger.genesis)
    tables = await Books(database, ledger.genesis).run_query(lambda snapshot: snapshot.tables)
    controls = tables.controls
    watched = controls.restrictions, controls.customers, controls.bank_roles, tables.waits
    watched += tables.changes, tables.bank_changes, tables.pending.pauses
    results = [await database.write(write_block, block) for block in ledger.blocks]
    await database.close()
    return results


@pytest.mark.parametrize("build_scenario", [build_control_scenario, shared_bank_scenario])
async def test_block_that_changes_a_watched_table_announces_it(build_scenario, tmp_path):
    results = await index_each_block(build_scenario().fake_ledger, tmp_path)
    assert {is_announced for has_changed, is_announced in results if has_changed} == {True}


async def test_screened_payment_announces_no_change(tmp_path):
    scenario = build_settlement_scenario()
    ledger = scenario.fake_ledger
    payment = ledger.make_transfer(scenario.carol, scenario.shop, 1_00)
    fields = {"subject": int(Subject.ASSESSMENT), "value": Assessment(None, False).value}
    attestation = scenario.make_transaction(
        Attest, scenario.attester, id=scenario.digest(payment), basis=ZERO, **fields
    )
    scenario.seal("assessed", attestation)
    scenario.seal("paid", payment)
    assert (await index_each_block(ledger, tmp_path))[-2:] == [(False, False)] * 2


@pytest.mark.parametrize("watcher", [FreezeWatch, HitEnforcement, PendingWatch, SuspensionWatch])
async def test_watcher_waits_for_controls_and_not_for_payments(watcher):
    """Its fallback poll would hide a missing topic from every other test."""
    books, changes = Mock(), Mock(wait=AsyncMock(side_effect=StopAsyncIteration))
    books.database.watch.return_value = changes
    steps = "_stop_payments", "run_round", "check", "cancel_payments"
    loop = Mock(books=books, _books=books, restrictions=Mock(books=books))
    loop.configure_mock(**{step: AsyncMock(return_value=0) for step in steps})
    with pytest.raises(StopAsyncIteration):
        await watcher.run(loop)
    topics = set(books.database.watch.call_args.args)
    assert topics - {Topic.RECORDS} == {Topic.CONTROLS}
