"""The ledger counts a bank's freezes, so that a starting fraud service notices a lost one."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from os import urandom
from unittest.mock import AsyncMock

import pytest
from sqlalchemy import delete, select, update

from localnet.waiting import wait_until_async
from tallystick.network.proofs.id_statements import IdUse
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.restores import account_stops, freeze_markers
from tallystick.services.compliance.restores.account_stops import AccountStop
from tallystick.services.compliance.restores.freeze_markers import MarkedStop, derive_marker_id
from tallystick.services.compliance.screening import hits, lists
from tallystick.services.database.tables.restores import FREEZE_MARKERS
from tallystick.services.database.tables.screening import HITS, LISTS
from tallystick.services.fraud.config import FraudConfig, load_config, open_books_database
from tallystick.services.fraud.screening import freeze_recorder
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.control_sender import open_attester_wallet
from tallystick.services.fraud.screening.freeze_recorder import FreezeRecorder
from tallystick.services.fraud.screening.screener import Screener
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.marker_transactions import build_marker
from tallystick.wallet.submission.used_ids import NoOutcome, UsedBefore, UsedIds, Word
from tests.books.reviewers import REVIEWER_KEYS
from tests.e2e.compliance.screening_files import KEY, write_service_files
from tests.networks import run_network

BANK = "bank-b"


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("markers") / "net", members=1) as network:
        write_service_files(network.folder, network.open_account(BANK, KEY), 1)
        with network.blocking_wallet(BANK) as bank:
            assert bank.apply_change(network.folder / "rules.toml")
        network.start_books()
        screening = [sys.executable, "-m", "tallystick", "fraud", "screening"]
        import_list = ["import", "opensanctions", "list.csv", "--name", "test"]
        reviewers = [f"{name}={key.hex()}" for name, key in REVIEWER_KEYS.items()]
        for command in import_list, ["set-reviewers", *reviewers]:
            subprocess.run([*screening, *command, "--bank", BANK], cwd=network.folder, check=True)
        yield network


@dataclass
class Bank:
    net: RunningNetwork
    config: FraudConfig
    screener: Screener
    id: int

    async def write(self, function, *arguments):
        return await self.screener.books.database.write_durably(function, *arguments)

    async def execute(self, *statements) -> None:
        await self.write(lambda connection: [connection.execute(s).rowcount for s in statements])

    def build_recorder(self) -> FreezeRecorder:
        account, open_wallet = self.config.account, partial(open_attester_wallet, self.config)
        return FreezeRecorder(self.screener, bytes.fromhex(account), KEY, open_wallet)

    async def add_hit(self, role: str = hits.FROZEN_CUSTOMER) -> bytes:
        party = hits.ScreenedParty(urandom(8).hex(), role)
        return (await self.write(hits.add_hit, self.screener.vault, self.id, party, (), 1)).id

    async def freeze(self) -> bytes:
        hit_id = await self.add_hit()
        await self.build_recorder().synchronize()
        return hit_id

    async def forget_markers(self, *hit_ids: bytes) -> None:
        await self.execute(delete(FREEZE_MARKERS).where(FREEZE_MARKERS.c.hit.in_(hit_ids)))

    async def lose(self, *hit_ids: bytes) -> None:
        await self.forget_markers(*hit_ids)
        await self.execute(delete(HITS).where(HITS.c.id.in_(hit_ids)))

    async def restart(self) -> int:
        """Start a service, and return the number of lost freezes that stop its screening."""
        await self.build_recorder().start()
        assert self.screener.freeze_problem == ""
        lost_count = await self.write(lists.count_lost_freezes, self.id)
        assert (await self.write(lists.read_current_digest, self.id) is None) == bool(lost_count)
        return lost_count

    async def read_next_number(self) -> int:
        return await self.write(freeze_markers.read_next_number, self.id)

    async def replace_attester(self) -> None:
        account = (await asyncio.to_thread(self.net.open_account, BANK, KEY)).hex()
        async with self.net.wallet(BANK) as root:
            assert await root.apply_change({"bank_role": [{"role": "attester", "holder": account}]})
        file = self.net.folder / "fraud.toml"
        file.write_text(file.read_text().replace(self.config.account, account))
        self.config = load_config(file)

        async def is_indexed() -> bool:
            attesters = await self.screener.books.run_query(freeze_markers.list_attesters, self.id)
            return attesters[0].account.hex() == account

        await wait_until_async(is_indexed)


@asynccontextmanager
async def open_bank(net: RunningNetwork) -> AsyncIterator[Bank]:
    """Yield the bank without its earlier tests' lost freezes."""
    config = load_config(net.folder / "fraud.toml")
    books = open_books_database(config)
    number = next(entry.id for entry in net.file.genesis.participants if entry.name == BANK)
    try:
        async with open_screener(config, books) as screener:
            bank = Bank(net, config, screener, number)
            lost_hits = delete(HITS).filter_by(account=lists.LOST_FREEZE)
            await bank.execute(lost_hits, update(LISTS).values(checked_ms=1))
            yield bank
    finally:
        await books.database.close()


def test_ids_and_notes_follow_the_wire_formats() -> None:
    def hash_tagged(tag: bytes, data: bytes) -> bytes:
        return sha256(bytes([len(tag)]) + tag + data).digest()

    assert derive_marker_id(1) == hash_tagged(b"tallystick/freeze-marker", bytes(7) + b"\1")
    note = hash_tagged(b"tallystick/freeze-note", bytes(16) + b"\1")
    assert MarkedStop(bytes(16), is_freeze=True).note == note


async def test_two_instances_mark_each_earlier_stop_once(net) -> None:
    async with open_bank(net) as bank:
        first_number, debtor = await bank.read_next_number(), await bank.add_hit("debtor")
        freezes = [await bank.add_hit() for _ in range(2)]
        await bank.add_hit("creditor")
        await bank.write(account_stops.stop_debtor, bank.id, debtor, 1)
        assert await bank.restart() == 0
        rounds = (bank.build_recorder().synchronize() for _ in range(2))
        await asyncio.gather(*rounds, return_exceptions=True)  # the loser repeats its round
        await bank.build_recorder().synchronize()
        query = select(FREEZE_MARKERS.c.hit).where(FREEZE_MARKERS.c.number >= first_number)
        marked = await bank.write(lambda connection: connection.scalars(query).all())
        assert sorted(marked) == sorted([debtor, *freezes])
        assert await bank.restart() == 0


async def test_each_lost_freeze_stops_screening_and_is_reported_once(net) -> None:
    async with open_bank(net) as bank:
        kept, *lost = [await bank.freeze() for _ in range(3)]
        next_number = await bank.read_next_number()
        await bank.forget_markers(kept)
        await bank.lose(*lost)
        assert [await bank.restart(), await bank.restart()] == [2, 2]
        await bank.freeze()
        assert await bank.read_next_number() == next_number + 1
        await bank.screener.reload_lists()
        assert "Freeze lost in a restore" in bank.screener.status.list_error


async def test_crash_before_a_marker_is_stored_needs_no_officer(net) -> None:
    async with open_bank(net) as bank:
        await bank.forget_markers(hit_id := await bank.freeze())
        await bank.execute(update(HITS).filter_by(id=hit_id).values(state="cleared"))
        assert await bank.restart() == 0


async def test_loss_that_a_witness_has_reported_gets_no_second_hit(net) -> None:
    async with open_bank(net) as bank:
        await bank.lose(hit_id := await bank.freeze())
        stop = AccountStop(hit_id, bank.id, 1)
        await bank.write(account_stops.report_lost_stop, bank.screener.vault, stop, 1)
        assert await bank.restart() == 1


async def test_former_attesters_markers_count_only_from_its_term(net) -> None:
    async with open_bank(net) as bank:
        await bank.replace_attester()
        hit_id, former = await bank.freeze(), bytes.fromhex(bank.config.account)
        await bank.replace_attester()
        async with net.wallet(BANK, former, KEY) as wallet:
            marker = build_marker(
                wallet.terms,
                account=former,
                id_=derive_marker_id(await bank.read_next_number()),
                note=urandom(32),
                asset="USD",
                amount_minor=1,
                now_ms=wallet.now_ms(),
            )
            assert (await wallet.send_once(marker)).reason is RejectReason.SAME_ACCOUNT
        assert await bank.restart() == 0
        await bank.lose(hit_id)
        assert await bank.restart() == 1


async def test_pruned_marker_is_a_lost_freeze(net, monkeypatch) -> None:
    async def look_up_without_receipts(*arguments):
        if isinstance(outcome := await look_up(*arguments), NoOutcome):
            return outcome
        error = UsedBefore("pruned")
        error.use = IdUse(outcome.height, 0, 1_000)
        raise error

    look_up = UsedIds.outcome_ever
    monkeypatch.setattr(UsedIds, "outcome_ever", look_up_without_receipts)
    async with open_bank(net) as bank:
        hit_id = await bank.freeze()
        assert await bank.restart() == 0
        await bank.lose(hit_id)
        assert await bank.restart() == 1


async def test_incomplete_id_history_needs_officers_only_after_a_restore(net, monkeypatch) -> None:
    monkeypatch.setattr(UsedIds, "outcome_ever", AsyncMock(return_value=NoOutcome(Word.LEDGER)))
    async with open_bank(net) as bank:
        monkeypatch.setattr(freeze_recorder, "read_restored_ms", lambda _: 0)
        assert await bank.restart() == 0
        monkeypatch.setattr(freeze_recorder, "read_restored_ms", lambda _: 1)
        assert [await bank.restart(), await bank.restart()] == [1, 1]


async def test_no_list_loads_until_the_markers_are_checked(net, tmp_path) -> None:
    async with open_bank(net) as bank:
        valid_token, screener = bank.config.token.read_text(), bank.screener
        (token := tmp_path / "fraud.jwt").touch(0o600)
        token.write_text(valid_token.strip()[:-8] + "AAAAAAAA")
        bank.config = replace(bank.config, token=token)
        await (recorder := bank.build_recorder()).start()
        await screener.reload_lists()
        assert not screener.lists
        assert "cannot check for lost freezes: set `token`" in screener.status.list_error
        token.write_text(valid_token)
        await recorder.finish_start()
        assert (list(screener.lists), screener.status.list_error) == ([bank.id], "")
