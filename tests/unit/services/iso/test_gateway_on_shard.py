"""The ISO 20022 gateway reads the same from its bank's shard as from full books."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.iso20022.camt_writer import CLOSED_DAY
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.errors import Refused
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import open_database
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.account_reports import Reporter, ReportFile
from tallystick.services.iso.interbank.message_proofs import prove
from tallystick.services.iso.notifications import Notifier
from tallystick.services.iso.payment_lookup import settled, use_of_id
from tallystick.services.iso.report_requests import KINDS
from tests.books.ledgers import ALDER, BIRCH, CEDAR, Town, filled_books
from tests.books.shards import mixed_town, network_of
from tests.unit.services.iso.interbank.conftest import town
from tests.unit.services.iso.interbank.hubs import handed, hubs
from tests.unit.services.iso.statements import BY, NOW, ZONE

__all__ = ["town"]


class _Outbox:
    def __init__(self) -> None:
        self.files: list[ReportFile] = []
        self._place = Place(0, 0)

    async def position(self) -> Place:
        return self._place

    async def put(self, files: Any, until: Place) -> None:
        self.files, self._place = [*self.files, *files], until


@pytest.fixture(params=[ALDER, pytest.param(BIRCH, marks=pytest.mark.slow)])
def bank(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
async def pair(bank: int, tmp_path: Path) -> AsyncIterator[list[Books]]:
    """Yield full books and the bank's shard."""
    databases = [open_database(f"sqlite:///{tmp_path / name}") for name in ("full", "shard")]
    yield [
        await filled_books(database, mixed_town().town, banks=banks)
        for database, banks in zip(databases, ((), (bank,)), strict=True)
    ]
    for database in databases:
        await database.close()


def _outcomes() -> Iterator[Any]:
    blocks = mixed_town().town.blocks
    return (OUTCOME.decode(leaf) for block in blocks for leaf in block.outcomes)


def _accounts(bank: int) -> list[bytes]:
    made = mixed_town()
    named = {name for each in _outcomes() for name in (each.account, each.opened) if name}
    found = {name: made.town.ledger.account(name) for name in named}
    return sorted(name for name, each in found.items() if each and each.participant == bank)


async def test_reports_and_notifications_are_identical(bank: int, pair: list[Books]) -> None:
    async def written(books: Books) -> tuple[list[ReportFile], list[ReportFile]]:
        reporter, outbox = Reporter(books, bank, BY, ZONE), _Outbox()
        await Notifier(reporter, outbox).run(once=True)
        wanted = [(kind, account) for kind in KINDS.values() for account in _accounts(bank)]
        return outbox.files, [f for each in wanted async for f in reporter.day(*each, None, NOW)]

    full, shard = [await written(books) for books in pair]
    assert shard == full
    assert all(any(b"<Ntry>" in file.content for file in files) for files in full)

    pair[1].network = network_of(mixed_town())
    with pytest.raises(Refused, match=r"https://north\.invalid"):
        await anext(
            Reporter(pair[1], CEDAR, BY, ZONE).day(CLOSED_DAY, _accounts(CEDAR)[0], None, NOW)
        )


async def test_duplicate_checks_and_returns_find_the_same_payments(
    bank: int, pair: list[Books]
) -> None:
    own = _accounts(bank)

    def found(look: ReadSnapshot) -> tuple[list[Any], list[Any]]:
        uses = [use_of_id(look, it.account, it.id) for it in _outcomes() if it.account in own]
        paid = settled(look, [each.id for each in _outcomes()][::3])
        return uses, [each for each in paid if bank in (each.payer_bank, each.payee_bank)]

    full, shard = [await books.ask(found) for books in pair]
    assert shard == full
    assert len({use.status for use in full[0] if use}) >= 3
    assert any(each.payer_bank != bank for each in full[1])


async def test_gateways_on_different_shards_deliver_and_prove_a_message(
    town: Town, tmp_path: Path
) -> None:
    payer, payee, third, id_ = town.root(ALDER), town.root(BIRCH), town.root(CEDAR), b"\1" * 32
    async with hubs(tmp_path, town, ALDER, BIRCH, sharded=True) as both:
        (root,) = await both[0].passing.hand_over(BIRCH, [handed(town, payer, payee)])
        unrelated = town.pays(payer, third, 1_00, "EUR")
        town.seal(unrelated, town.pays(payer, payee, 1250_75, "EUR", id_, payload_root=root))
        for hub in both:
            await hub.follow()
        assert [len(hub.received()) for hub in both] == [0, 1]
        sent, received = [await hub.books.ask(prove, hub.vault, [id_]) for hub in both]
        assert sent == received
        assert await both[1].books.ask(lambda look: look.shard) == {BIRCH}
