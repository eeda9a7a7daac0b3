"""The books service derives the blocks, roles and limit usage that level 8 changes implicitly."""

from functools import cache, partial
from itertools import chain
from operator import attrgetter
from random import Random
from types import SimpleNamespace

import pytest
from sqlalchemy import delete, select

from tallystick.contracts.aml.control_state import decode_state
from tallystick.contracts.state import account_key
from tallystick.network.proofs.base_state import BaseStateBuilder
from tallystick.network.proofs.control_records import bank_role_key, controls_key
from tallystick.network.proofs.governance_records import ROLE
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import NO_ACCOUNT, Ruling
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.node.maintenance.export.state_rows import iter_state_rows
from tallystick.node.maintenance.export.tables import RESTRICTIONS
from tallystick.services.books.index.projection.base_controls import write_base_controls
from tallystick.services.compliance.cases.freezes import find_role_holder
from tallystick.services.compliance.restrictions import (
    find_customer,
    list_active_restrictions,
)
from tallystick.services.database.queries.account_lookup import get_limit_usage
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import FakeLedger, load_books
from tests.ledger_restrictions import list_restrictions
from tests.vectors.levels import bound_grants, guarded_payments, pooled_accounts, separate_duties
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.guarded_payments import BLOCK, SCREENING, GuardedScenario
from tests.vectors.levels.history_builder import ALDER, HistoryBuilder, genesis, vote_key
from tests.vectors.levels.instructions import AUTHORIZED, DENY, MAY_HOLD, RELEASE
from tests.vectors.levels.pauses import END, FREEZE, PAUSE, RESUME


def upgrade_with_paused_payments(builder):
    s = GuardedScenario(builder)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.savings))
    early, held = s.payment(s.savings, s.carol, 1), s.payment(s.savings, s.carol, 2)
    paused, resumed = (
        s.authorize(s.savings, s.bob, amount, settle_by_ms=s.now_ms + 60_000) for amount in (3, 4)
    )
    s.expect(
        s.flag(early),
        s.flag(held),
        (early, HELD),
        (held, HELD),
        (paused, AUTHORIZED),
        (resumed, AUTHORIZED),
    )
    s.expect(
        s.decide(s.reviewer, early, Ruling.DENY),
        *(s.pause(s.attester, payment, PAUSE) for payment in (paused, resumed)),
        s.pause(s.attester, resumed, RESUME),
    )
    s.upgrade()
    s.skip_to(s.now_ms + 180_000)
    s.sweep()
    assert sorted(s.blocks(s.savings).values()) == [2, 3]


@cache
def play(*scenes):
    """Run scenes after real upgrades to level 7, and return their blocks as certified ones."""
    builder = HistoryBuilder(1)
    for _ in range(6):
        builder.block(builder.sign_upgrade(1))
    for scene in (upgrade_with_paused_payments, *scenes):
        scene(builder)
    ledger = FakeLedger(genesis(), level=1)
    ledger._keys = SimpleNamespace(sign=lambda node, message: vote_key(0x10 + node).sign(message))
    for time_ms, transactions, _ in builder.history.blocks:
        ledger.now_ms = time_ms - 500
        ledger.seal(*map(bytes.fromhex, transactions))
    return builder.ledger, ledger


@pytest.mark.parametrize("shard", [(), (ALDER, 93)], ids=["full", "shard"])
async def test_restrictions_and_roles_match_the_ledger(database, shard):
    state, ledger = play(
        *guarded_payments.SCENARIOS[2:7],
        *guarded_payments.SCENARIOS[9:14],
        bound_grants.end_grants_at_recovery,
    )
    books = await load_books(database, ledger, banks=shard)
    for account_id, account in state.accounts.items():
        stored = state.record(controls_key(account_id, account.seed))
        expected = () if stored is None else decode_state(stored).restrictions
        viewer = Viewer("bank", participant=account.participant)
        if account.participant in (ALDER, 93):
            page = await books.run_query(
                list_active_restrictions, viewer, ControlQuery(account=account_id)
            )
            assert sorted(
                (line.reference, line.flags, line.amount_minor)
                for line in page.lines
                if not line.customer
            ) == sorted((entry.reference, entry.flags, entry.amount_minor) for entry in expected)
    for role in ("account-opener", "attester", "issuer"):
        holder = ROLE.decode(state.record(bank_role_key(93, role))).holder
        assert (await books.run_query(find_role_holder, 93, role) or NO_ACCOUNT) == holder


def upgrade(builder):
    builder.block(builder.sign_upgrade(1))


async def test_links_and_blocks_match_the_ledger_at_level_9(database):
    state, ledger = play(
        upgrade, *separate_duties.SCENARIOS[3:7], separate_duties.deny_late_network_hits
    )
    books = await load_books(database, ledger)
    for account_id, account in state.accounts.items():
        controls = decode_state(state.record(controls_key(account_id, account.seed)) or b"\x91\x01")
        viewer = Viewer("bank", participant=account.participant)
        customer = await books.run_query(find_customer, viewer, account_id)
        assert (customer.pseudonym if customer else b"") == controls.customer
        page = await books.run_query(
            list_active_restrictions, viewer, ControlQuery(account=account_id)
        )
        assert sum(line.amount_minor for line in page.lines) == sum(
            entry.amount_minor for entry in controls.restrictions
        )


def block_beyond_the_limit(builder):
    s = pooled_accounts.PooledScenario(builder)
    largest = bounds.AMOUNT_MINOR_MAX
    s.expect(*(s.place(s.reviewer, number, largest, "JPY") for number in (100, 101)))
    for amount in (1, 2, 4, 8):
        s.decline(amount)
    s.expect(s.lift(s.reviewer, 1), s.lift(s.reviewer, 2))
    for amount in (16, 32):
        s.end_paused({"EUR": amount})
    assert s.read_totals() == {"EUR": 19}


def change_blocks_at_random(builder):
    s, rng = pooled_accounts.PooledScenario(builder, 14), Random(1)
    s.expect(s.issue(s.alice, 500, "JPY"), s.restrict(s.reviewer, s.blocked, FREEZE))
    for _ in range(120):
        amount, asset = rng.randint(1, 9), rng.choice(("EUR", "EUR", "JPY"))
        held = s.split(s.alice, (s.savings, amount), (s.deputy, 1, asset), options=MAY_HOLD)
        declined = s.transfer(s.alice, s.savings, amount)
        reference = rng.choice([*s.blocks(s.alice), *map(s.digest, (held, declined) * 8)])
        restrict = partial(
            s.restrict, rng.choice((s.attester, s.reviewer)), s.alice, reference=reference
        )
        role_holder = rng.choice((s.alice, s.alice, NO_ACCOUNT))
        moves = (
            [restrict(BLOCK, asset=asset, amount_minor=rng.randint(1, 9))],
            [restrict(RestrictionFlag.NO_CREDITS)],
            [restrict(lift=rng.choice((BLOCK, 31)))],
            [
                s.restrict(s.reviewer, s.alice, lift=31, reference=name)
                for name in (bytes(32), *rng.sample(list(s.blocks(s.alice)), 3))
            ],
            [s.seize(s.alder, s.alice, s.blocked, 1, reference=reference)],
            [s.flag(held), held, s.pause(s.attester, held, END)],
            [s.flag(declined), declined],
            [
                s.assign_bank_role(s.alder, "settlement-account", role_holder),
                s.replace_seed(s.alice),
            ],
        )
        if len(s.blocks(s.alice)) < 16:
            moves = moves[:3] + moves[4:]
        s.run(*chain(*rng.sample(moves, 3)))


async def test_separate_blocks_match_the_ledger_at_level_10(database, monkeypatch):
    monkeypatch.setattr(bounds, "POOLED_BLOCKS_MAX", 20)
    state, ledger = play(
        upgrade,
        upgrade,
        *pooled_accounts.SCENARIOS,
        block_beyond_the_limit,
        change_blocks_at_random,
    )
    books = await load_books(database, ledger)
    builder = BaseStateBuilder()
    for key, value in state.records.items():
        builder.add(key, value)
    for account_id, account in state.accounts.items():
        builder.add(account_key(account_id), account.encode())
    fields = attrgetter("reference", "flags", "asset", "amount_minor", "creditor")
    expected = sorted(
        (account, *fields(entry))
        for account in state.accounts
        for entry in list_restrictions(state.records, account)
    )
    tables = await books.run_query(attrgetter("tables"))
    table = tables.controls.restrictions

    def read_rows(connection):
        rows = connection.execute(select(table).filter_by(ended=None).where(table.c.flags != 0))
        return sorted((row.subject, *fields(row)) for row in rows if row.subject in state.accounts)

    def start_from_base_state(connection):
        connection.execute(delete(table))
        cache = SimpleNamespace(tables=tables, shard=None)
        write_base_controls(connection, cache, builder.build(), 2**40, 0)

    store = SimpleNamespace(scan=lambda prefix: ((prefix + key, b"") for key in state.records))
    node = SimpleNamespace(
        state=state, store=store, account=state.account, chain=state.chain, height=state.height
    )
    banks = {account.participant: "" for account in state.accounts.values()}
    exported = [
        row for name, rows in iter_state_rows(node, banks) if name is RESTRICTIONS for row in rows
    ]
    assert sorted((row[3], row[-3]) for row in exported if not row[1]) == sorted(
        (row[1].hex(), row[4]) for row in expected
    )
    assert await database.read(read_rows) == expected
    await database.write(start_from_base_state)
    assert await database.read(read_rows) == expected


def hold_within_and_over_limits(builder):
    """Leave Savings with holds that count 1 + 20, and two that do not count."""
    s = GuardedScenario(builder)
    s.expect(
        s.change_rules({(1, "EUR"): 1_000, (2, "EUR"): 5_000}),
        s.restrict(s.alder, s.savings, RestrictionFlag.REVIEW),
    )
    holds = [
        s.split(s.savings, (s.carol, amount), options=MAY_HOLD) for amount in (1, 20, 300, 4_000)
    ]
    s.expect(*((held, HELD) for held in holds))
    s.expect(s.resolve(s.reviewer, holds[1], RELEASE), s.resolve(s.reviewer, holds[2], DENY))


async def test_limit_usage_counts_the_holds_that_the_ledger_counts(database):
    _, ledger = play(hold_within_and_over_limits)
    payer = decode(ledger.records[-1].bodies[0]).payer
    books = await load_books(database, ledger)
    usages = await books.run_query(get_limit_usage, Viewer("bank", participant=ALDER), payer)
    assert [usage.used_minor for usage in usages if usage.asset.code == "EUR"] == [21]
