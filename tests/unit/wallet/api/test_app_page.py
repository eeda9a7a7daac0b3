"""Runs the examples of the SDK guides: together they form a shop and its passing tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick import testing
from tests.unit.wallet.documented_programs import BLOCK, ROOT

GUIDES = ("accept-payments.md", "send-payments.md")


def test_guide_examples_pass_their_tests(tmp_path: Path) -> None:
    page = "".join((ROOT / "docs/guides" / name).read_text("utf-8") for name in GUIDES)
    files = {match["name"]: match["code"] for match in BLOCK.finditer(page)}
    assert len(files) == page.count("```python"), "every example names its file"
    for name, code in files.items():
        (tmp_path / name).write_text(code, "utf-8")
    (tmp_path / "test_receipt.py").write_text(RECEIPT_TEST, "utf-8")
    (tmp_path / "test_order.py").write_text(ORDER_TEST, "utf-8")
    (tmp_path / "test_till.py").write_text(TILL_TEST, "utf-8")
    (tmp_path / "test_shop_again.py").write_text(SHOP_TEST, "utf-8")
    (tmp_path / "test_workers.py").write_text(WORKERS_TEST, "utf-8")
    ports = f"import tallystick.testing as t; t.PORTS = range({testing.PORTS.start}, {testing.PORTS.stop})\n"
    (tmp_path / "ports.py").write_text(ports, "utf-8")
    process = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-p",
            "ports",
            "-p",
            "no:cacheprovider",
            "-c",
            os.devnull,
            "--rootdir",
            str(tmp_path),
            str(tmp_path),
        ],
        cwd=tmp_path,
        env=os.environ
        | {"PYTHONPATH": os.pathsep.join(map(str, (tmp_path, ROOT, ROOT / "scripts")))},
        capture_output=True,
        text=True,
        check=False,
    )
    assert len(files["shop.py"].splitlines()) < 100
    assert "7 passed" in process.stdout, process.stdout + process.stderr


RECEIPT_TEST = """
from check_receipt import check
from tallystick import receipt_to_bytes


def test_a_receipt_in_a_file(tallystick_latest_network, tmp_path):
    network, file = tallystick_latest_network, tmp_path / "receipt.json"
    shop, other = network.account("bank-b").hex(), network.account("bank-c").hex()
    with network.blocking_wallet("bank-d") as payer:
        network.fund(payer.account, "12.50", "USD")
        file.write_bytes(receipt_to_bytes(payer.pay(shop, "12.50", "USD", id="order-1001").receipt))
    assert check(file, network.genesis_file, shop) == "paid"
    assert check(file, network.genesis_file, other).startswith("not paid: expected")
"""


ORDER_TEST = """
import asyncio
import re
from pathlib import Path

from aiohttp import ClientSession
from open_shop import open_shop
from shop import Shop

from tallystick import Wallet
from tallystick.testing import RunningNetwork, free_base_port


def test_an_order_is_paid_once_and_refunded_once(
    tallystick_latest_network: RunningNetwork, tmp_path: Path
) -> None:
    tallystick_latest_network.start_books()
    asyncio.run(buy(tallystick_latest_network, tmp_path))


async def buy(network: RunningNetwork, home: Path) -> None:
    account, key = await open_shop(network.folder, home, "a long password")
    network.fund(network.account("bank-a"), "50.00", "USD")
    shop_address = f"http://127.0.0.1:{(port := free_base_port(1))}"
    async with (
        Wallet.connect(network.folder, key, account, (home / "shop.jwt").read_text()) as wallet,
        network.wallet("bank-a") as customer,
        ClientSession(shop_address) as browser,
    ):
        serving = asyncio.create_task((shop := Shop(wallet, home)).serve(port))
        while not serving.done():
            try:
                page = await browser.post("/buy/tea")
                break
            except OSError:  # not up yet
                await asyncio.sleep(0.1)
        link = re.findall('href="([^"]+)"', await page.text())[0]
        for paid_before in (False, True):
            outcome = await customer.pay_request(link)
            assert outcome.paid and outcome.settled_before is paid_before
        while not shop.sql("SELECT key FROM parcels"):
            await asyncio.sleep(0.1)
        assert "is paid" in await (await browser.get(page.url.path)).text()
        for _ in range(2):
            page = await browser.post(f"{page.url.path.removesuffix('/return')}/return")
            assert "is refunded" in await page.text()
        assert str((await wallet.balance()).amounts["USD"]) == "0.00"
        serving.cancel()
"""


TILL_TEST = """
import asyncio

from till import take_payments


def test_a_shop_handles_each_payment_once(tallystick_latest_network):
    tallystick_latest_network.start_books()
    asyncio.run(sell(tallystick_latest_network))


async def sell(network):
    seen = []

    def paid(payment, amount):
        seen.append(amount)
        return True

    network.fund(network.account("bank-a"), "30.00", "USD")
    async with network.wallet("bank-a") as customer, network.wallet("bank-c") as shop:
        place = None
        for amount in ("1.00", "2.00", "3.00"):
            place = place or str(network.node("bank-a").driver.status().height)
            await customer.pay(shop.account, amount, "USD")
            place = await take_payments(shop, place, paid)
        assert seen == ["1.00 USD", "2.00 USD", "3.00 USD"]
        assert [str(each.amount) for each in await shop.history(limit=2)] == ["3.00", "2.00"]
"""


SHOP_TEST = """
import asyncio

import pytest
from open_shop import open_shop
from tallystick import LocalSigner


def test_a_shops_key_is_never_written_over(tallystick_latest_network, tmp_path):
    asyncio.run(twice(tallystick_latest_network, tmp_path))


async def twice(network, home):
    account, key = await open_shop(network.folder, home, "a long password")
    assert LocalSigner.from_keystore(home / "shop.keystore.json", "a long password").key == key.key
    with pytest.raises(FileExistsError):
        await open_shop(network.folder, home, "a long password")
"""


WORKERS_TEST = """
import asyncio
import shutil
from contextlib import asynccontextmanager

import pytest
from aiohttp.test_utils import make_mocked_request
from open_shop import open_shop
from shop import RETURNED, Shop

from localnet.waiting import TIMEOUT_S
from tallystick import Wallet
from tallystick.errors import Denied, Unreachable
from tallystick.testing import free_base_port


def test_two_workers_ship_once_and_not_again_after_a_refund_and_a_restore(tallystick_latest_network, tmp_path):
    tallystick_latest_network.start_books()
    asyncio.run(asyncio.wait_for(sell(tallystick_latest_network, tmp_path), TIMEOUT_S))


def test_a_rejected_refund_is_not_retried_and_the_page_survives_an_outage(tallystick_latest_network, tmp_path):
    tallystick_latest_network.start_books()
    asyncio.run(asyncio.wait_for(fail(tallystick_latest_network, tmp_path), TIMEOUT_S))


async def fail(network, home):
    account, key = await open_shop(network.folder, home, "a long password")
    async with worker(network, home, account, key) as shop:
        request = shop.wallet.request("9.00", "USD", "tea", badge=shop.badge)
        shop.sql("INSERT INTO orders VALUES ('k', ?, ?)", str(request), request.commitment)
        network.fund(network.account("bank-c"), "9.00", "USD")
        async with network.wallet("bank-c") as customer:
            assert await customer.pay_request(request)
        await shop.handled.get()
        assert await shop.wallet.pay(network.account("bank-c"), "9.00", "USD")
        shop.sql(RETURNED, "k")
        for _ in range(3):
            await shop.refund_owed()
        assert len(await shop.wallet.history(status="rejected")) == 1
        [(problem,)] = shop.sql("SELECT problem FROM owed")
        assert "INSUFFICIENT_FUNDS" in problem

        network.fund(shop.wallet.account, "9.00", "USD")
        shop.sql("UPDATE owed SET problem = NULL")
        await shop.refund_owed()
        assert shop.sql("SELECT * FROM owed") == []

        async def unreachable(text):
            raise Unreachable("the books service is down")

        shop.wallet.request_status = unreachable
        page = await shop.show(make_mocked_request("GET", "/orders/k", match_info={"key": "k"}))
        assert "being checked" in page.text


@asynccontextmanager
async def worker(network, home, account, key):
    async with Wallet.connect(network.folder, key, account, (home / "shop.jwt").read_text()) as wallet:
        shop, handled = Shop(wallet, home), asyncio.Queue()
        handle = shop.handle

        async def handle_and_report(payment):
            await handle(payment)
            handled.put_nowait(payment.place)

        shop.handle, shop.handled = handle_and_report, handled
        serving = asyncio.create_task(shop.serve(free_base_port(1)))
        yield shop
        assert not serving.done()
        serving.cancel()
        await asyncio.wait([serving])
        shop.db.close()


async def sell(network, home):
    account, key = await open_shop(network.folder, home, "a long password")
    async with worker(network, home, account, key) as one, worker(network, home, account, key) as two:
        with pytest.raises(Denied):
            await one.wallet.balance(network.account("bank-b"))
        request = one.wallet.request("9.00", "USD", "coffee", badge=one.badge)
        one.sql("INSERT INTO orders VALUES ('k', ?, ?)", str(request), request.commitment)
        shutil.copy(home / "shop.db", home / "backup.db")
        for bank in ("bank-a", "bank-d"):  # the second payment is a duplicate
            network.fund(network.account(bank), "9.00", "USD")
            async with network.wallet(bank) as customer:
                assert await customer.pay_request(request)
            assert await one.handled.get() == await two.handled.get()
        assert len(one.sql("SELECT * FROM parcels")) == 1
        one.sql(RETURNED, "k")
        await asyncio.gather(one.refund_owed(), two.refund_owed())
        assert one.sql("SELECT * FROM owed") == []

    shutil.copy(home / "backup.db", home / "shop.db")
    async with worker(network, home, account, key) as restored:
        await restored.handled.get()
        await restored.handled.get()
        assert restored.sql("SELECT * FROM parcels") == []
        await restored.refund_owed()
        assert restored.sql("SELECT * FROM owed") == []
        assert [str(each.moved) for each in await restored.wallet.history(status="settled")] == ["-9.00", "-9.00", "9.00", "9.00"]
"""


@pytest.mark.parametrize(
    "name",
    [
        "fund",
        "open_account",
        "account_token",
        "raise_level",
        "wallet",
        "blocking_wallet",
        "stop_node",
        "start_node",
        "start_books",
    ],
)
def test_documented_test_network_methods_exist(name: str) -> None:
    assert callable(getattr(testing.RunningNetwork, name))
