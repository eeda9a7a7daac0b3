"""Ethereum JSON-RPC results match the ledger and include only what the caller may see."""

from dataclasses import replace

import pytest

from tallystick.network.ethereum.addresses import resolve_payee
from tallystick.network.ethereum.errors import RpcError
from tallystick.network.ethereum.ledger_port import LOGS_MAX, LogQuery
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.services.books.ethereum import ledger_reads as module
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.database.blocks.digest_cache import DigestCache
from tallystick.services.database.generations.address_index import derive_address
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tallystick.wallet.verification.response_checks import Checker
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CEDAR,
    AccountHolder,
    EverydayScenario,
    FakeLedger,
    build_everyday_scenario,
    load_books,
)
from tests.sim.crypto import derive_spend_public_key
from tests.unit.services.books.ethereum.ledger_reads import EVERYTHING, read_ledger


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture
async def books(database: Database, day: EverydayScenario) -> Books:
    return await load_books(database, day.fake_ledger)


def find_outcome(day: EverydayScenario, code: str) -> Outcome:
    height, index = day.places[code]
    return OUTCOME.decode(day.fake_ledger.blocks[height - 1].outcomes[index])


async def test_payment_is_found_by_digest(books: Books, day: EverydayScenario) -> None:
    for code, settled in (("SETTLED", True), ("INSUFFICIENT_FUNDS", False), ("ID_TAKEN", False)):
        outcome = find_outcome(day, code)
        payment = await read_ledger(books, EVERYTHING, "payment", outcome.digest)
        assert (payment.height, payment.index) == day.places[code]
        assert payment.settled is settled
        assert payment.link == day.fake_ledger.blocks[payment.height - 1].link
    assert await read_ledger(books, EVERYTHING, "payment", bytes(32)) is None


@pytest.mark.parametrize("code", ["WRONG_KEYS", "UNKNOWN_ACCOUNT"])
async def test_unauthorized_transaction_is_not_a_payment(
    books: Books, day: EverydayScenario, code: str
) -> None:
    """Anyone can sign another account's payment with the wrong key. The correctly signed one may
    still arrive.
    """
    digest = find_outcome(day, code).digest
    assert await read_ledger(books, EVERYTHING, "payment", digest) is None
    assert digest not in [
        payment.digest
        for payment in await read_ledger(
            books, EVERYTHING, "list_payments_in_block", day.places[code][0]
        )
    ]


async def test_logs_are_filtered_by_account_asset_and_height(
    books: Books, day: EverydayScenario
) -> None:
    alice, bob = (holder_address(day, item) for item in (day.alice, day.bob))
    height = day.fake_ledger.blocks[-1].header.height
    all_logs = await read_ledger(books, EVERYTHING, "transfers", LogQuery(0, height))
    assert all_logs == sorted(all_logs, key=lambda item: (item.height, item.index))
    for query, matches in (
        (LogQuery(0, height, payees=frozenset({bob})), lambda item: item.payee == bob),
        (
            LogQuery(0, height, payers=frozenset({alice})),
            lambda item: item.payer == alice and not item.issued,
        ),
        (LogQuery(0, height, payers=frozenset({bytes(20)})), lambda item: item.issued),
        (LogQuery(0, height, frozenset({"EUR"})), lambda item: item.asset == "EUR"),
        (
            LogQuery(0, height, frozenset({"USD"}), frozenset({alice}), frozenset({bob})),
            lambda item: (
                (item.payer, item.payee, item.asset, item.issued) == (alice, bob, "USD", False)
            ),
        ),
        (LogQuery(12, 14), lambda item: 12 <= item.height <= 14),
    ):
        logs = await read_ledger(books, EVERYTHING, "transfers", query)
        assert logs == [item for item in all_logs if matches(item)]
        assert logs
    for empty_query in (
        LogQuery(0, height, frozenset()),
        LogQuery(0, height, payees=frozenset({b"\x99" * 20})),
        LogQuery(height, 0),
    ):
        assert list(await read_ledger(books, EVERYTHING, "transfers", empty_query)) == []


async def test_only_the_keys_own_signature_binds_its_address(database: Database) -> None:
    """Another bank lists the customer's key on an account from which its own key has paid."""
    fake_ledger = FakeLedger()
    captured, customer, shop = map(fake_ledger.open, (CEDAR, BIRCH, ALDER))
    address = derive_address(derive_spend_public_key(customer.key))
    fake_ledger.seal(*(fake_ledger.make_issue(holder, 100_00) for holder in (captured, customer)))
    fake_ledger.seal(fake_ledger.make_transfer(captured, shop, 1_00))
    fake_ledger.seal(fake_ledger.make_key_replacement(captured, key=customer.key))
    fake_ledger.seal(fake_ledger.make_transfer(customer, shop, 2_00))
    # The key's signature on a payment that does not debit the account proves nothing.
    fake_ledger.seal(fake_ledger.make_transfer(replace(captured, key=customer.key), shop, 500_00))
    books = await load_books(database, fake_ledger)

    def find_payee(snapshot: ReadSnapshot) -> bytes:
        reads = module.LedgerReads(snapshot, EVERYTHING, DigestCache())
        return resolve_payee(reads, address).account

    assert await books.run_query(find_payee) == customer.account
    query = LogQuery(0, len(fake_ledger.blocks), payers=frozenset({address}))
    logs = await read_ledger(books, EVERYTHING, "transfers", query)
    assert [payment.amount_minor for payment in logs] == [2_00]


async def test_logs_are_found_by_account_id_or_new_key_address(
    database: Database,
) -> None:
    fake_ledger = FakeLedger()
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 100_00))
    fake_ledger.seal(fake_ledger.make_key_replacement(bob, key=900))
    fake_ledger.seal(fake_ledger.make_transfer(alice, bob, 1_00))
    books = await load_books(database, fake_ledger)
    first_address, new_address = (
        derive_address(derive_spend_public_key(key)) for key in (bob.key, 900)
    )
    height = fake_ledger.blocks[-1].header.height
    results = [
        await read_ledger(
            books, EVERYTHING, "transfers", LogQuery(0, height, payees=frozenset({address}))
        )
        for address in (first_address, new_address, bob.account)
    ]
    assert [[payment.payee for payment in logs] for logs in results] == [[first_address]] * 3
    fake_ledger.seal(
        fake_ledger.make_key_replacement(alice, key=900)
    )  # now this key has two accounts
    await database.write(BlockWriter().write, fake_ledger.blocks[-1:])
    with pytest.raises(RpcError, match="matches 2 accounts"):
        await read_ledger(
            books, EVERYTHING, "transfers", LogQuery(0, height, payees=frozenset({new_address}))
        )


async def test_held_payment_event_is_at_settlement_position(database: Database) -> None:
    scenario = build_held_payment_scenario()
    books = await load_books(database, scenario.fake_ledger)
    held_outcome, final_outcome = scenario.began["released"], scenario.ended["released"]
    payment = await read_ledger(books, EVERYTHING, "payment", held_outcome.digest)
    assert (payment.height, payment.index, payment.settled) == (
        final_outcome.height,
        final_outcome.index,
        True,
    )
    height = scenario.fake_ledger.blocks[-1].header.height
    bob = frozenset({scenario.bob.account})
    assert await read_ledger(books, EVERYTHING, "transfers", LogQuery(0, height, payees=bob)) == [
        payment
    ]
    assert await read_ledger(books, EVERYTHING, "payment", scenario.began["waits"].digest) is None
    position = final_outcome.height, final_outcome.index
    proofs = await read_ledger(books, EVERYTHING, "proofs", [position], [held_outcome.height])
    checker = Checker(scenario.fake_ledger.genesis)
    (outcome,) = checker.payments("the books", proofs)
    assert (outcome.reference.digest, outcome.height) == (held_outcome.digest, final_outcome.height)
    (block,) = checker.blocks("the books", proofs)
    assert block.header.height == held_outcome.height


async def test_proofs_are_limited_to_authorized_viewers(
    books: Books, day: EverydayScenario
) -> None:
    settled, rejected = (day.places[code] for code in ("SETTLED", "INSUFFICIENT_FUNDS"))
    # Bob pays Alice. Only the payer sees unsettled payments, and single-account apps get no
    # receipts.
    for viewer, expected_count in (
        (EVERYTHING, 2),
        (Viewer("birch", participant=BIRCH), 2),
        (Viewer("alder", participant=ALDER), 1),
        (Viewer("cedar", participant=CEDAR), 0),
        (Viewer("bob", accounts=frozenset({day.bob.account})), 0),
    ):
        proofs = await read_ledger(books, viewer, "proofs", [settled, rejected], [])
        assert len(Checker(day.fake_ledger.genesis).payments("the books", proofs)) == expected_count


async def test_balances_and_supply_match_ledger(books: Books, day: EverydayScenario) -> None:
    height = day.fake_ledger.blocks[-1].header.height
    for holder in (day.alice, day.bob, day.carol):
        resolved = await read_ledger(books, EVERYTHING, "find_address_holder", holder.account)
        assert resolved.address == holder_address(day, holder)
        for asset in ("USD", "EUR", "JPY"):
            balance = await read_ledger(books, EVERYTHING, "balance_minor", resolved, asset, height)
            assert balance == day.fake_ledger.balance(holder, asset)
    assert await read_ledger(books, EVERYTHING, "supply_minor", "USD", height) == 30_000_00
    assert await read_ledger(books, EVERYTHING, "supply_minor", "USD", 0) == 0


async def test_viewer_sees_only_permitted_payments(books: Books, day: EverydayScenario) -> None:
    height = day.fake_ledger.blocks[-1].header.height
    settled, rejected = (
        find_outcome(day, code).digest for code in ("SETTLED", "INSUFFICIENT_FUNDS")
    )
    cedar = Viewer("cedar", participant=CEDAR)
    assert list(await read_ledger(books, cedar, "transfers", LogQuery(0, height))) == []
    assert await read_ledger(books, cedar, "payment", settled) is None
    # Bob pays Alice. Only the payer sees unsettled payments.
    for viewer, sees_rejected in (
        (Viewer("birch", participant=BIRCH), True),
        (Viewer("bob", accounts=frozenset({day.bob.account})), True),
        (Viewer("alder", participant=ALDER), False),
        (Viewer("alice", accounts=frozenset({day.alice.account})), False),
    ):
        assert await read_ledger(books, viewer, "payment", settled) is not None
        assert (await read_ledger(books, viewer, "payment", rejected) is not None) is sees_rejected


async def test_log_query_over_scan_limit_is_refused(
    books: Books, day: EverydayScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    height = day.fake_ledger.blocks[-1].header.height
    monkeypatch.setattr(module, "SCANNED_MAX", 5)
    with pytest.raises(RpcError, match="more than 5 payments"):
        await read_ledger(books, EVERYTHING, "transfers", LogQuery(0, height))
    reach = await read_ledger(books, EVERYTHING, "last_scannable_height", 1, height)
    assert 1 <= reach < height
    assert await read_ledger(books, EVERYTHING, "transfers", LogQuery(1, reach)) is not None
    assert LOGS_MAX == 10_000


async def test_block_is_found_by_height_and_hash(books: Books, day: EverydayScenario) -> None:
    last_block = day.fake_ledger.blocks[-1]
    block = await read_ledger(books, EVERYTHING, "block", last_block.link)
    assert block == await read_ledger(books, EVERYTHING, "block", last_block.header.height)
    assert (block.parent_link, block.time_ms) == (
        last_block.header.parent_link,
        last_block.header.time_ms,
    )
    assert await read_ledger(books, EVERYTHING, "block", last_block.header.height + 1) is None
    assert (await read_ledger(books, EVERYTHING, "block", 0)).parent_link == bytes(32)


def holder_address(day: EverydayScenario, holder: AccountHolder) -> bytes:
    return derive_address(derive_spend_public_key(holder.key))
