"""Ethereum JSON-RPC results match the ledger and include only what the caller may see."""

from typing import Any

import pytest

from tallystick.network.ethereum.errors import RpcError
from tallystick.network.ethereum.ledger_port import LOGS_MAX, LogQuery
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.services.books.database import Database
from tallystick.services.books.ethereum import ledger_reads as module
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.projection.address_index import address_of
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.visibility import Viewer
from tallystick.wallet.verification.response_checks import Checker
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CEDAR,
    Everyday,
    Holder,
    Town,
    everyday,
    filled_books,
)
from tests.books.waiting import waiting_town
from tests.sim.crypto import spend_public

EVERYTHING = Viewer("supervisor", everything=True)


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture
async def books(database: Database, day: Everyday) -> Books:
    return await filled_books(database, day.town)


async def ask(books: Books, viewer: Viewer, name: str, *args: object) -> Any:
    return await books.ask(
        lambda look: getattr(LedgerReads(look, viewer, DigestCache()), name)(*args)
    )


def outcome_at(day: Everyday, code: str) -> Outcome:
    height, index = day.places[code]
    return OUTCOME.decode(day.town.blocks[height - 1].outcomes[index])


async def test_a_payment_is_found_by_its_digest(books: Books, day: Everyday) -> None:
    for code, settled in (("SETTLED", True), ("INSUFFICIENT_FUNDS", False), ("ID_TAKEN", False)):
        outcome = outcome_at(day, code)
        payment = await ask(books, EVERYTHING, "payment", outcome.digest)
        assert (payment.height, payment.index) == day.places[code]
        assert payment.settled is settled
        assert payment.link == day.town.blocks[payment.height - 1].link
    assert await ask(books, EVERYTHING, "payment", bytes(32)) is None


@pytest.mark.parametrize("code", ["WRONG_KEYS", "UNKNOWN_ACCOUNT"])
async def test_what_a_stranger_had_ordered_is_no_payment(
    books: Books, day: Everyday, code: str
) -> None:
    """Anyone can sign another account's payment with the wrong key. The correctly signed one may
    still arrive.
    """
    digest = outcome_at(day, code).digest
    assert await ask(books, EVERYTHING, "payment", digest) is None
    assert digest not in [
        each.digest for each in await ask(books, EVERYTHING, "payments_in", day.places[code][0])
    ]


async def test_logs_are_the_settled_payments_and_issues_of_an_account(
    books: Books, day: Everyday
) -> None:
    alice, bob = (address_at(day, each) for each in (day.alice, day.bob))
    height = day.town.blocks[-1].header.height
    everything = await ask(books, EVERYTHING, "transfers", LogQuery(0, height))
    assert everything == sorted(everything, key=lambda each: (each.height, each.index))
    for wanted, fits in (
        (LogQuery(0, height, payees=frozenset({bob})), lambda each: each.payee == bob),
        (
            LogQuery(0, height, payers=frozenset({alice})),
            lambda each: each.payer == alice and not each.issued,
        ),
        (LogQuery(0, height, payers=frozenset({bytes(20)})), lambda each: each.issued),
        (LogQuery(0, height, frozenset({"EUR"})), lambda each: each.asset == "EUR"),
        (
            LogQuery(0, height, frozenset({"USD"}), frozenset({alice}), frozenset({bob})),
            lambda each: (
                (each.payer, each.payee, each.asset, each.issued) == (alice, bob, "USD", False)
            ),
        ),
        (LogQuery(3, 5), lambda each: 3 <= each.height <= 5),
    ):
        found = await ask(books, EVERYTHING, "transfers", wanted)
        assert found == [each for each in everything if fits(each)]
        assert found
    for nothing in (
        LogQuery(0, height, frozenset()),
        LogQuery(0, height, payees=frozenset({b"\x99" * 20})),
        LogQuery(height, 0),
    ):
        assert list(await ask(books, EVERYTHING, "transfers", nothing)) == []


async def test_logs_are_found_by_an_accounts_id_and_by_a_new_keys_address(
    database: Database,
) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 100_00))
    town.seal(town.replaces_keys(bob, key=900))
    town.seal(town.pays(alice, bob, 1_00))
    books = await filled_books(database, town)
    first, new = (address_of(spend_public(key)) for key in (bob.key, 900))
    height = town.blocks[-1].header.height
    found = [
        await ask(books, EVERYTHING, "transfers", LogQuery(0, height, payees=frozenset({address})))
        for address in (first, new, bob.account)
    ]
    assert [[each.payee for each in logs] for logs in found] == [[first]] * 3
    town.seal(town.replaces_keys(alice, key=900))  # now this key has two accounts
    await database.write(BlockWriter().write, town.blocks[-1:])
    with pytest.raises(RpcError, match="matches 2 accounts"):
        await ask(books, EVERYTHING, "transfers", LogQuery(0, height, payees=frozenset({new})))


async def test_a_payment_that_waited_has_its_event_where_it_settled(database: Database) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    began, ended = stage.began["released"], stage.ended["released"]
    payment = await ask(books, EVERYTHING, "payment", began.digest)
    assert (payment.height, payment.index, payment.settled) == (ended.height, ended.index, True)
    height = stage.town.blocks[-1].header.height
    bob = frozenset({stage.bob.account})
    assert await ask(books, EVERYTHING, "transfers", LogQuery(0, height, payees=bob)) == [payment]
    assert await ask(books, EVERYTHING, "payment", stage.began["waits"].digest) is None
    place = ended.height, ended.index
    told = await ask(books, EVERYTHING, "proofs", [place], [began.height])
    checker = Checker(stage.town.genesis)
    (outcome,) = checker.payments("the books", told)
    assert (outcome.reference.digest, outcome.height) == (began.digest, ended.height)
    (block,) = checker.blocks("the books", told)
    assert block.header.height == began.height


async def test_receipts_are_proven_to_those_who_may_have_them(books: Books, day: Everyday) -> None:
    settled, rejected = (day.places[each] for each in ("SETTLED", "INSUFFICIENT_FUNDS"))
    # Bob pays Alice. Only his side sees unsettled payments, and single-account apps get no
    # receipts.
    for viewer, sees in (
        (EVERYTHING, 2),
        (Viewer("birch", participant=BIRCH), 2),
        (Viewer("alder", participant=ALDER), 1),
        (Viewer("cedar", participant=CEDAR), 0),
        (Viewer("bob", accounts=frozenset({day.bob.account})), 0),
    ):
        told = await ask(books, viewer, "proofs", [settled, rejected], [])
        assert len(Checker(day.town.genesis).payments("the books", told)) == sees


async def test_balances_and_supply_are_those_of_the_ledger(books: Books, day: Everyday) -> None:
    height = day.town.blocks[-1].header.height
    for holder in (day.alice, day.bob, day.carol):
        found = await ask(books, EVERYTHING, "holder_at", holder.account)
        assert found.address == address_at(day, holder)
        for asset in ("USD", "EUR", "JPY"):
            balance = await ask(books, EVERYTHING, "balance_minor", found, asset, height)
            assert balance == day.town.balance(holder, asset)
    assert await ask(books, EVERYTHING, "supply_minor", "USD", height) == 30_000_00
    assert await ask(books, EVERYTHING, "supply_minor", "USD", 0) == 0


async def test_nobody_sees_more_than_his_token_says(books: Books, day: Everyday) -> None:
    height = day.town.blocks[-1].header.height
    settled, rejected = (outcome_at(day, code).digest for code in ("SETTLED", "INSUFFICIENT_FUNDS"))
    cedar = Viewer("cedar", participant=CEDAR)
    assert list(await ask(books, cedar, "transfers", LogQuery(0, height))) == []
    assert await ask(books, cedar, "payment", settled) is None
    # Bob pays Alice. Only his side sees unsettled payments.
    for viewer, sees in (
        (Viewer("birch", participant=BIRCH), True),
        (Viewer("bob", accounts=frozenset({day.bob.account})), True),
        (Viewer("alder", participant=ALDER), False),
        (Viewer("alice", accounts=frozenset({day.alice.account})), False),
    ):
        assert await ask(books, viewer, "payment", settled) is not None
        assert (await ask(books, viewer, "payment", rejected) is not None) is sees


async def test_too_many_logs_are_refused_and_a_filter_reaches_as_far_as_it_can(
    books: Books, day: Everyday, monkeypatch: pytest.MonkeyPatch
) -> None:
    height = day.town.blocks[-1].header.height
    monkeypatch.setattr(module, "LOOKED_MAX", 5)
    with pytest.raises(RpcError, match="more than 5 payments"):
        await ask(books, EVERYTHING, "transfers", LogQuery(0, height))
    reach = await ask(books, EVERYTHING, "reach", 1, height)
    assert 1 <= reach < height
    assert await ask(books, EVERYTHING, "transfers", LogQuery(1, reach)) is not None
    assert LOGS_MAX == 10_000


async def test_a_block_is_found_by_its_height_and_by_its_link(books: Books, day: Everyday) -> None:
    last = day.town.blocks[-1]
    block = await ask(books, EVERYTHING, "block", last.link)
    assert block == await ask(books, EVERYTHING, "block", last.header.height)
    assert (block.parent_link, block.time_ms) == (last.header.parent_link, last.header.time_ms)
    assert await ask(books, EVERYTHING, "block", last.header.height + 1) is None
    assert (await ask(books, EVERYTHING, "block", 0)).parent_link == bytes(32)


def address_at(day: Everyday, holder: Holder) -> bytes:
    return address_of(spend_public(holder.key))
