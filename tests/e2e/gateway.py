"""An ISO 20022 gateway connected to real nodes, which a test drives step by step."""

import re
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path

from tallystick.common.clock import unix_ms
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.services.iso import store
from tallystick.services.iso.config import load_config
from tallystick.services.iso.service import RunningGateway, open_gateway
from tallystick.testing import RunningNetwork
from tests.unit.network.iso20022.samples import UETR, document


def message(uetr: str, name: str = "pacs.008.001.08", amount: str = "1.00") -> str:
    return document(name).replace(UETR, uetr).replace("1250.75", amount)


class Running:
    """A running gateway that the test drives step by step."""

    def __init__(self, hub: RunningGateway, office: Path) -> None:
        self.hub, self.out = hub, office / "messages" / "out"
        self.database = hub.working._parts.database

    async def take(self, *texts: str) -> None:
        taken = await self.hub.inbox._intake.take(["<All>{}</All>".format("".join(texts)).encode()])
        assert taken.bad is None

    async def work(self) -> list[str]:
        """Process each open message once, then consume the new responses and return their statuses
        and reasons.
        """
        rows = await self.database.read(store.due, unix_ms() + 3_600_000, 500)
        await self.hub.working._answer(rows)
        await self.hub.working.say_open(rows)
        self.said = [file.read_text() for file in self.out.glob("*.xml")]
        for file in self.out.glob("*.xml"):
            file.unlink()
        codes = r"<(?:TxSts|Conf|Rsn><Cd|Rsn><Prtry)>(\w+)<"
        return sorted(" ".join(re.findall(codes, each)) for each in self.said)

    async def answers(self, *texts: str) -> list[str]:
        await self.take(*texts)
        return await self.work()


@asynccontextmanager
async def running(office: Path, **settings: object) -> AsyncIterator[Running]:
    source = office / "iso.toml"
    async with open_gateway(replace(load_config(source), **settings), source) as hub:
        yield Running(hub, office)


def change(office: Path, statement: str) -> None:
    with closing(sqlite3.connect(office / "books.sqlite")) as rows, rows:
        rows.execute(statement)


async def received(net: RunningNetwork) -> int:
    async with net.wallet("bank-b") as bank:
        return (await bank.balance(confirmed=True)).minor.get("EUR", 0)


async def pay_by_hand(net: RunningNetwork, uetr: str, to: str = "bank-b") -> None:
    """Make the payment directly, as a gateway process would have done before its store was lost."""
    async with net.wallet("bank-a") as bank:
        assert await bank.pay(net.account(to), "1.00", "EUR", id=payment_id("pacs.008", uetr))
