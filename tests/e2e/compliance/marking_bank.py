"""A bank whose freeze markers a test sends, checks and loses step by step."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import partial
from os import urandom
from pathlib import Path

from sqlalchemy import delete, update

from localnet.waiting import wait_until_async
from tallystick.services.compliance.restores import freeze_markers
from tallystick.services.compliance.screening import hits, lists
from tallystick.services.database.tables.restores import FREEZE_MARKERS
from tallystick.services.database.tables.screening import HITS, LISTS
from tallystick.services.fraud.config import FraudConfig, load_config
from tallystick.services.fraud.configured_data import open_books_database
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.control_sender import open_attester_wallet
from tallystick.services.fraud.screening.freeze_recorder import FreezeRecorder
from tallystick.services.fraud.screening.screener import Screener
from tallystick.testing import RunningNetwork
from tests.books.reviewers import REVIEWER_KEYS
from tests.e2e.compliance.screening_files import KEY, write_service_files
from tests.networks import run_network

BANK = "bank-b"


@contextmanager
def run_screening_network(folder: Path, **options) -> Iterator[RunningNetwork]:
    with run_network(folder, members=1, **options) as network:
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
