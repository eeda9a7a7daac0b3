"""The books follow admissions, changes of status, root key recoveries and changes of assets."""

import pytest
from sqlalchemy import select

from tallystick.network.proofs.bank_records import BANKS_KEY, decode_recovery, recovery_key
from tallystick.network.proofs.verification_result import EXIT_VERIFIED
from tallystick.network.proofs.verifier import Verifier
from tallystick.services.books.index.rebuild import rebuild_tables
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.generations.address_index import get_spender_addresses
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.queries.bank_history import load_bank_history
from tallystick.services.database.queries.queues import load_funds
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tallystick.wallet.core.bank_changes import list_bank_entries
from tests.books.ledgers import ALDER, load_books
from tests.books.member_banks import (
    ELM,
    NEW_CAP_MINOR,
    RECOVERED_KEY,
    key_fields,
    shared_bank_scenario,
)


def check_against_ledger(snapshot: ReadSnapshot) -> None:
    scenario, tables = shared_bank_scenario(), snapshot.tables
    fake_ledger, execute = scenario.fake_ledger, snapshot.connection.execute
    entries = list_bank_entries(fake_ledger.genesis, fake_ledger.ledger.state.record(BANKS_KEY))
    assert {tuple(row) for row in execute(select(tables.banks))} == {
        (entry.id, entry.name, entry.flags) for entry in entries
    }
    history = load_bank_history(snapshot)
    for entry in entries:
        recovery = decode_recovery(fake_ledger.ledger.state.record(recovery_key(entry.id)))
        assert (history.banks[entry.id].entry, history.banks[entry.id].recovery) == (
            entry,
            recovery,
        )
    assert history.assets["USD"] == (ELM, NEW_CAP_MINOR)
    assert execute(select(tables.assets.c.issuer).filter_by(code="USD")).scalar_one() == ELM

    root, customer = fake_ledger.get_root_holder(ELM), scenario.people[-1]
    rows = execute(select(tables.accounts).filter_by(participant=ELM).order_by("serial")).all()
    assert [(row.account, row.serial) for row in rows] == [(root.account, 0), (customer.account, 1)]
    spenders = execute(select(tables.keys.c.address).filter_by(account=rows[0].number)).scalars()
    assert tuple(spenders) == get_spender_addresses(**key_fields(RECOVERED_KEY))

    for holder in (root, customer, scenario.alice):
        if snapshot.shard is None or holder.bank in snapshot.shard:
            viewer = Viewer("test", everything=True)
            (balance,) = read_balances(snapshot, viewer, holder.account, snapshot.as_of.height)
            assert balance.balance_minor == fake_ledger.balance(holder) > 0
    for name in ("admit-elm", "suspend-birch", "recover-elm", "asset"):
        receipt = build_receipt_at(snapshot.connection, scenario.places[name])
        assert Verifier(fake_ledger.genesis).receipt(receipt).exit_code == EXIT_VERIFIED


@pytest.mark.parametrize("shard", [(), (ALDER,), (ELM,)], ids=["full", "founder", "admitted"])
async def test_tables_match_the_ledger_before_and_after_a_rebuild(
    database: Database, shard: tuple[int, ...]
) -> None:
    fake_ledger = shared_bank_scenario().fake_ledger
    books = await load_books(database, fake_ledger, banks=shard)
    await books.run_query(check_against_ledger)
    await rebuild_tables(database, fake_ledger.genesis, lambda *_: None, grace_s=0)
    await books.run_query(check_against_ledger)


async def test_only_queue_of_suspended_bank_is_reported_as_stopped(database: Database) -> None:
    scenario = shared_bank_scenario()
    books = await load_books(database, scenario.fake_ledger)
    accounts = [holder.account for holder in (scenario.alice, scenario.shop, scenario.carol)]
    funds = await books.run_query(load_funds, "USD", accounts)
    assert [funds[account].is_stopped for account in accounts] == [False, True, False]
