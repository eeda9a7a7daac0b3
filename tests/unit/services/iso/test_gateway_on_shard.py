"""The ISO 20022 gateway reads the same from its bank's shard as from full books."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.iso20022.camt_writer import STATEMENT
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.errors import Refused
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.delivery.message_proofs import prove
from tallystick.services.iso.payment.payment_lookup import (
    find_outcome_for_used_id,
    find_settled_payments,
)
from tallystick.services.iso.reports.account_reports import Reporter, ReportFile
from tallystick.services.iso.reports.notifications import Notifier
from tallystick.services.iso.reports.report_requests import KINDS
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import ALDER, BIRCH, CEDAR, FakeLedger, load_books
from tests.books.shards import make_sharded_network_file, shared_mixed_scenario
from tests.unit.services.iso.delivery.conftest import fake_ledger
from tests.unit.services.iso.delivery.gateways import make_outbound_payment, open_gateways
from tests.unit.services.iso.statements import NOW, WRITER, ZONE

__all__ = ["fake_ledger"]


class _FakeOutbox:
    def __init__(self) -> None:
        self.files: list[ReportFile] = []
        self._position = LedgerPosition(0, 0)

    async def position(self) -> LedgerPosition:
        return self._position

    async def publish(self, files: Any, until: LedgerPosition) -> None:
        self.files, self._position = [*self.files, *files], until


@pytest.fixture(params=[ALDER, pytest.param(BIRCH, marks=pytest.mark.long)])
def bank(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
async def full_and_shard(bank: int, tmp_path: Path) -> AsyncIterator[list[Books]]:
    """Yield full books and the bank's shard."""
    databases = [open_database(f"sqlite:///{tmp_path / name}") for name in ("full", "shard")]
    yield [
        await load_books(database, shared_mixed_scenario().fake_ledger, banks=banks)
        for database, banks in zip(databases, ((), (bank,)), strict=True)
    ]
    for database in databases:
        await database.close()


def _iter_outcomes() -> Iterator[Any]:
    blocks = shared_mixed_scenario().fake_ledger.blocks
    return (OUTCOME.decode(leaf) for block in blocks for leaf in block.outcomes)


def _list_accounts(bank: int) -> list[bytes]:
    scenario = shared_mixed_scenario()
    account_ids = {
        account_id
        for outcome in _iter_outcomes()
        for account_id in (outcome.account, outcome.opened)
        if account_id
    }
    records = {
        account_id: scenario.fake_ledger.ledger.account(account_id) for account_id in account_ids
    }
    return sorted(
        account_id
        for account_id, record in records.items()
        if record and record.participant == bank
    )


async def test_reports_and_notifications_match_unsharded_service(
    bank: int, full_and_shard: list[Books]
) -> None:
    async def generate_files(books: Books) -> tuple[list[ReportFile], list[ReportFile]]:
        reporter, outbox = Reporter(books, bank, WRITER, ZONE), _FakeOutbox()
        await Notifier(reporter, outbox).run(once=True)
        requests = [(kind, account) for kind in KINDS.values() for account in _list_accounts(bank)]
        return outbox.files, [
            file
            for request in requests
            async for file in reporter.generate_daily_reports(*request, None, NOW)
        ]

    full, shard = [await generate_files(books) for books in full_and_shard]
    assert shard == full
    assert all(any(b"<Ntry>" in file.content for file in files) for files in full)

    full_and_shard[1].network = make_sharded_network_file(shared_mixed_scenario())
    with pytest.raises(Refused, match=r"https://north\.invalid"):
        await anext(
            Reporter(full_and_shard[1], CEDAR, WRITER, ZONE).generate_daily_reports(
                STATEMENT, _list_accounts(CEDAR)[0], None, NOW
            )
        )


async def test_duplicate_checks_and_returns_find_same_payments(
    bank: int, full_and_shard: list[Books]
) -> None:
    own_accounts = _list_accounts(bank)

    def find_payments(snapshot: ReadSnapshot) -> tuple[list[Any], list[Any]]:
        uses = [
            find_outcome_for_used_id(snapshot, outcome.account, outcome.id)
            for outcome in _iter_outcomes()
            if outcome.account in own_accounts
        ]
        payments = find_settled_payments(
            snapshot, [outcome.id for outcome in _iter_outcomes()][::3]
        )
        return uses, [
            payment for payment in payments if bank in (payment.payer_bank, payment.payee_bank)
        ]

    full, shard = [await books.run_query(find_payments) for books in full_and_shard]
    assert shard == full
    assert len({use.status for use in full[0] if use}) >= 3
    assert any(payment.payer_bank != bank for payment in full[1])


async def test_gateways_on_different_shards_deliver_and_prove_message(
    fake_ledger: FakeLedger, tmp_path: Path
) -> None:
    payer, payee, third, id_ = (
        fake_ledger.get_root_holder(ALDER),
        fake_ledger.get_root_holder(BIRCH),
        fake_ledger.get_root_holder(CEDAR),
        b"\1" * 32,
    )
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH, sharded=True) as gateways:
        (root,) = await gateways[0].sender.hand_over(
            BIRCH, [make_outbound_payment(fake_ledger, payer, payee)]
        )
        unrelated = fake_ledger.make_transfer(payer, third, 1_00, "EUR")
        fake_ledger.seal(
            unrelated,
            fake_ledger.make_transfer(payer, payee, 1250_75, "EUR", id_, payload_root=root),
        )
        for hub in gateways:
            await hub.index_and_deliver()
        assert [len(hub.received_files()) for hub in gateways] == [0, 1]
        sent, received = [await hub.books.run_query(prove, hub.vault, [id_]) for hub in gateways]
        assert sent == received
        assert await gateways[1].books.run_query(lambda snapshot: snapshot.shard) == {BIRCH}
