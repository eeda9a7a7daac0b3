"""A bank's books follow its feed, and name every validator that falsifies it."""

import asyncio
import json

import pytest
from msgspec.structs import replace
from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.cosignatures import check_cosignatures
from tallystick.network.proofs.feed_pages import (
    ANNOUNCED_SERIALS,
    Announcement,
    FeedBlock,
    FeedRow,
    check_feed_block,
    summarize_blocks,
)
from tallystick.network.proofs.merkle import leaf_hash
from tallystick.network.proofs.pruned_tree import PrunedTree
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.sync import feed_builder
from tallystick.services.books.index.rebuild import rebuild_tables
from tallystick.services.books.statements.historical_proofs.jobs import add_proof_job
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.books.sync.range_source import FullBlockSource
from tallystick.services.database.blocks.block_ranges import load_stored_range
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.incoming_findings import find_findings_complete_height
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import FEED_EVIDENCE, GENERATIONS, INCOMING
from tests.books.feeds import KEYS, FeedNetwork, iter_pages
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import ALDER, BIRCH, CEDAR, AccountHolder, FakeLedger, load_books
from tests.books.member_banks import ELM, shared_bank_scenario
from tests.books.shards import shared_mixed_scenario
from tests.sim.crypto import Signer
from tests.unit.services.books.reported_payments import AT_BIRCH, ledger_with_reports
from tests.unit.services.books.sync.followers import (
    read_height,
    replica_with_two_changes,
    wait_for_alert,
    wait_for_height,
)


@pytest.fixture
def url(tmp_path):
    return f"sqlite:///{tmp_path / 'books.sqlite'}"


def read_balances(connection):
    generation = connection.scalar(select(GENERATIONS.c.number).filter_by(state="current"))
    tables = define_generation_tables(generation)
    entries, accounts, assets = tables.entries.c, tables.accounts.c, tables.assets.c
    rows = connection.execute(
        select(accounts.account, assets.code, entries.balance_minor)
        .where(accounts.number == entries.account, assets.number == entries.asset)
        .order_by(entries.position, entries.side)
    )
    balances = {(account, code): balance for account, code, balance in rows}
    return {key: balance for key, balance in balances.items() if balance}


def list_certified_balances(fake_ledger, bank):
    accounts = {key: account for changed in fake_ledger.changed for key, account in changed.items()}
    return {
        (key, code): balance
        for key, account in accounts.items()
        for code, balance in account.balances
        if balance and account.participant == bank
    }


async def follow_to_end(database, network):
    async with network.follow(database):
        await wait_for_height(database, network.ledger.height)


@pytest.mark.parametrize(
    ("build_scenario", "bank"),
    [
        (shared_mixed_scenario, ALDER),
        (shared_mixed_scenario, BIRCH),
        (shared_mixed_scenario, CEDAR),
        (build_held_payment_scenario, BIRCH),
        (shared_bank_scenario, ELM),
        (shared_bank_scenario, BIRCH),
    ],
)
async def test_feed_gives_certified_balances_and_receipts_before_and_after_rebuild(
    database, monkeypatch, build_scenario, bank
):
    monkeypatch.setattr(feed_builder, "PAGE_BLOCKS", 9)
    fake_ledger = build_scenario().fake_ledger
    await follow_to_end(database, FeedNetwork(fake_ledger.ledger, bank))
    assert await database.read(read_balances) == list_certified_balances(fake_ledger, bank) != {}
    places = [
        LedgerPosition(block.header.height, index)
        for page in iter_pages(fake_ledger.ledger, bank)
        for block in page.blocks
        for index in block.indexes
    ]
    receipts = await database.read(
        lambda connection: [*map(ReceiptBuilder(connection).build_receipt, places)]
    )
    verifier = Verifier(fake_ledger.genesis)
    assert all(verifier.receipt(receipt).ok for receipt in receipts)
    await rebuild_tables(database, fake_ledger.genesis, lambda *_: None, 0)
    assert await database.read(read_balances) == list_certified_balances(fake_ledger, bank)


async def test_stored_page_has_enough_signatures(database):
    ledger = shared_bank_scenario().fake_ledger.ledger
    await follow_to_end(database, FeedNetwork(ledger, ALDER))
    page = (await database.read(load_stored_range, 1)).page
    statement = summarize_blocks(ALDER, page.blocks).build_statement(ledger.chain, 0)
    check_cosignatures(page.cosignatures, statement, ledger.chain, 0, ledger.members, 2)


async def test_accounts_of_other_banks_are_announced_in_fixed_size_batches(database):
    fake_ledger = FakeLedger()
    shop = fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(shop, 50_00))
    late = AccountHolder(account_id(fake_ledger.ledger.chain, ALDER, ANNOUNCED_SERIALS), ALDER, 7)
    fake_ledger.seal(
        fake_ledger.make_transfer(shop, late, 1_00)
    )  # rejected, because it is not open yet
    network = FeedNetwork(fake_ledger.ledger, BIRCH)
    await follow_to_end(database, network)
    fake_ledger.seal(
        *(fake_ledger.make_open_account(ALDER, 7) for _ in range(ANNOUNCED_SERIALS - 1))
    )
    fake_ledger.seal(
        fake_ledger.make_open_account(ALDER, 7), fake_ledger.make_transfer(shop, late, 2_00)
    )
    await follow_to_end(database, network)
    blocks = [block for page in iter_pages(fake_ledger.ledger, BIRCH) for block in page.blocks]
    assert [block.announced for block in blocks[-2:]] == [
        (),
        (Announcement(ALDER, 2 * ANNOUNCED_SERIALS),),
    ]
    accounts = define_generation_tables(1).accounts.c
    query = select(accounts.account).where(accounts.participant == ALDER).order_by(accounts.serial)
    known = await database.read(lambda connection: connection.scalars(query).all())
    assert (len(known), known[ANNOUNCED_SERIALS]) == (2 * ANNOUNCED_SERIALS, late.account)
    assert await database.read(read_balances) == {(shop.account, "USD"): 48_00}


def omit_last_entry(block):
    """Remove an entry so that all Merkle hashes remain valid."""
    if len(block.entries) < 2:
        return block
    rows = dict(zip(block.indexes, block.rows, strict=True))
    bodies = {index: row.transaction for index, row in rows.items() if index < block.sizes[0]}
    outcomes = {index: row.outcome for index, row in rows.items()}
    kept = block.indexes[:-1]
    gaps = tuple(
        PrunedTree(size, leaves, roots).gap_roots([index for index in kept if index < size])
        for size, leaves, roots in zip(block.sizes, (bodies, outcomes), block.gaps, strict=True)
    )
    return replace(block, entries=block.entries[:-1], rows=block.rows[:-1], gaps=gaps)


def hide_sender_flags(block):
    rows = tuple(replace(row, findings=b"") for row in block.rows)
    return replace(block, entries=tuple(entry & ~1 for entry in block.entries), rows=rows)


def invent_outcome(block):
    rows = tuple(
        replace(row, outcome=OUTCOME.encode(replace(OUTCOME.decode(row.outcome), reason=1)))
        for row in block.rows
    )
    return replace(block, rows=rows)


SIGNED_LIES = {
    "omitted": omit_last_entry,
    "emptied": lambda block: replace(block, sizes=(0, 0), entries=(), rows=(), gaps=(b"", b"")),
    "sender flags": hide_sender_flags,
    "announced": lambda block: replace(block, announced=(Announcement(CEDAR, 2**40),)),
}
INVALID_PAGES = {
    "reordered": lambda block: replace(block, entries=block.entries[::-1], rows=block.rows[::-1]),
    "swapped": lambda block: replace(block, rows=block.rows[::-1]),
    "invented": invent_outcome,
    "resized": lambda block: replace(block, sizes=tuple(2 * size for size in block.sizes)),
    "huge and empty": lambda block: replace(
        block, sizes=(2**20, 2**20), entries=(), rows=(), gaps=(b"", b"")
    ),
    "no findings": lambda block: replace(
        block, rows=tuple(replace(row, findings=b"") for row in block.rows)
    ),
}


@pytest.mark.parametrize("lie", [*SIGNED_LIES, *INVALID_PAGES])
async def test_validator_that_falsifies_feed_page_is_identified(database, lie):
    fake_ledger = ledger_with_reports().fake_ledger
    network = FeedNetwork(fake_ledger.ledger, ALDER)
    network.validators[0].tamper = (SIGNED_LIES | INVALID_PAGES)[lie]
    await follow_to_end(database, network)
    assert await database.read(read_balances) == list_certified_balances(fake_ledger, ALDER)
    alerts = await database.read(list_open_alerts_of_kind, BooksAlertKind.FALSE_FEED)
    assert list(alerts) == ["node-0"]
    query = select(FEED_EVIDENCE.c.summaries)
    evidence = await database.read(lambda connection: connection.scalars(query).all())
    signers = [[entry["cosignature"]["signer"] for entry in json.loads(row)] for row in evidence]
    assert [(row[0], len(row) >= 3) for row in signers] == (
        [(0, True)] if lie in SIGNED_LIES else []
    )


def test_row_cannot_move_to_an_index_that_inflates_the_sizes():
    """The last leaf of a tree has the same Merkle path under many sizes."""
    fake_ledger = FakeLedger()
    fake_ledger.seal(
        fake_ledger.make_open_account(ALDER, 500), fake_ledger.make_open_account(ALDER, 501)
    )
    block = fake_ledger.blocks[-1]
    rows = (FeedRow(block.bodies[1], block.outcomes[1], b""),)
    gaps = leaf_hash(block.bodies[0]), leaf_hash(block.outcomes[0])
    genuine = FeedBlock(block.header, block.result, (2, 2), (2,), (), (), rows, gaps)
    check_feed_block(genuine)
    with pytest.raises(Refused, match="listed at another index"):
        check_feed_block(replace(genuine, sizes=(2**19 + 1, 2**19 + 1), entries=(2**20,)))


async def test_withheld_incoming_findings_are_detected_and_stored(database):
    ledger = ledger_with_reports().fake_ledger.ledger
    network = FeedNetwork(ledger, BIRCH)
    network.validators[0].tamper = lambda block: replace(block, incoming=())
    await follow_to_end(database, network)
    assert "node-0" in await wait_for_alert(database, BooksAlertKind.FALSE_FEED)
    await assert_findings_complete(database, ledger)


async def assert_findings_complete(database, ledger):
    query = select(INCOMING.findings.c.bank, INCOMING.findings.c.position).distinct()
    banks = await database.read(lambda connection: connection.scalars(query).all())
    assert banks == [BIRCH] * AT_BIRCH
    assert await database.read(find_findings_complete_height, frozenset({BIRCH})) == ledger.height


async def test_validator_that_serves_valid_pages_slowly_is_replaced(database, monkeypatch):
    monkeypatch.setattr(feed_builder, "PAGE_BLOCKS", 1)
    network = FeedNetwork(ledger_with_reports().fake_ledger.ledger, ALDER)
    served_heights = []
    network.validators[0].tamper = lambda block: served_heights.append(block.header.height) or block
    await follow_to_end(database, network)
    assert served_heights == list(range(1, network.ledger.height + 1, len(network.validators)))


async def test_malicious_cosigner_is_reported_but_offline_validator_is_not(database):
    network = FeedNetwork(ledger_with_reports().fake_ledger.ledger, ALDER)
    network.validators[1].cosigns_falsely = True
    network.validators[2].is_down = True
    await follow_to_end(database, network)
    alerts = await database.read(list_open_alerts_of_kind, BooksAlertKind.FALSE_FEED)
    assert list(alerts) == ["node-1"]


@pytest.mark.parametrize("cause", ["down", "same signer", "retired key"])
async def test_nothing_is_stored_without_signature_of_second_current_validator(database, cause):
    network = FeedNetwork(ledger_with_reports().fake_ledger.ledger, ALDER)
    first, *others = network.validators
    for validator in others:
        validator.is_down = cause == "down"
        if cause == "same signer":
            validator.signer = first.signer
        elif cause == "retired key":
            validator.signer._vote_signer = RetiredSigner(validator.node, KEYS)
    async with network.follow(database):
        await asyncio.sleep(0.3)
        assert await database.read(read_height) == 0
        fresh = FeedNetwork(network.ledger, ALDER).validators[3]
        others[-1].is_down, others[-1].signer = False, fresh.signer
        await wait_for_height(database, network.ledger.height)


class RetiredSigner(Signer):
    def sign(self, message):
        return KEYS.sign(15, message)


async def test_alert_is_raised_if_only_one_validator_has_the_blocks(database):
    network = FeedNetwork(ledger_with_reports().fake_ledger.ledger, ALDER)

    def refuse(*_):
        raise Refused(RejectReason.BELOW_SNAPSHOT, whole_from=5)

    for validator in network.validators[1:]:
        validator.cosign = refuse
    async with network.follow(database):
        assert "2 validators" in await wait_for_alert(database, BooksAlertKind.HISTORY_GONE)


async def test_feed_continues_across_validator_set_changes(database):
    ledger = replica_with_two_changes().ledger
    await follow_to_end(database, FeedNetwork(ledger, 1))
    page = (await database.read(load_stored_range, 1)).page
    assert (page.certificate.epoch, page.cosignatures[0].epoch) == (0, 2)


async def test_shard_switches_to_feed_but_not_back(database):
    fake_ledger = ledger_with_reports.__wrapped__().fake_ledger
    await load_books(
        database, fake_ledger, banks=(BIRCH,)
    )  # without any findings on incoming payments
    payer, payee = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(
        fake_ledger.make_issue(payer, 5_00), fake_ledger.make_transfer(payer, payee, 3_00)
    )
    await follow_to_end(database, FeedNetwork(fake_ledger.ledger, BIRCH))
    await assert_findings_complete(database, fake_ledger.ledger)
    await rebuild_tables(database, fake_ledger.genesis, lambda *_: None, 0)
    assert await database.read(read_balances) == list_certified_balances(fake_ledger, BIRCH)
    assert "feed" in (await database.write(add_proof_job, payee.account, 1, 2)).error_message
    with pytest.raises(OperationalError, match="filled from a feed"):
        await FullBlockSource().prepare(database)
