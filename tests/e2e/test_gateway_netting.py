"""Two gateways at protocol level 6: netting, late delivery, reviews, a full queue and tokens."""

import asyncio
import re
import shutil
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest
from typer.testing import CliRunner

from localnet.gateway import BICS, LocalHub
from localnet.network import LocalNetwork
from tallystick.cli import network_app
from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.network.wire import bounds
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions import Priority
from tallystick.network.wire.transactions.queues import BusinessDay, date_number
from tallystick.services.iso.account_reports import ReportFile
from tallystick.services.iso.payment_signer import SigningTerms
from tallystick.services.iso.queue_terms import QueueTerms
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.gateway import message, received, running
from tests.e2e.test_iso import statuses
from tests.unit.network.iso20022.samples import account as account_element
from tests.unit.network.iso20022.samples import document
from tests.unit.services.iso.statements import Page, page_of

pytestmark = pytest.mark.slow

RECALL = "camt.056.001.08"
REVIEWER = LocalSigner.generate()


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network on which bank-a has no euros between tests."""
    folder = tmp_path_factory.mktemp("netting") / "network"
    parameters = Parameters(window_ms=1_000, idle_block_ms=500)
    with running_network(folder, members=1, parameters=parameters) as network:
        network.start_books()
        network.raise_to_latest_level()
        LocalHub(LocalNetwork(network.folder), "bank-a", passes=False).make()
        yield network


@pytest.fixture
def office(net: RunningNetwork, tmp_path: Path) -> Path:
    return Path(shutil.copytree(net.folder / "hubs" / "bank-a", tmp_path / "office"))


@pytest.fixture
def uetr() -> str:
    return str(uuid.uuid4())


def token_file(net: RunningNetwork, folder: Path, *options: str) -> Path:
    words = ["token", str(net.folder), "--subject", "hub", "--participant", "bank-a", *options]
    result = CliRunner().invoke(network_app, words)
    assert result.exit_code == 0, result.output
    (folder / "token").write_text(result.stdout.strip())
    return folder / "token"


@pytest.mark.parametrize("is_root", [True, False])
@pytest.mark.parametrize("is_bound", [True, False])
async def test_a_gateway_with_a_narrow_token_pays(net, office, uetr, is_root, is_bound):
    account = net.account("bank-a")
    if not is_root:
        account = await asyncio.to_thread(net.open_account, "bank-a", net.signer("bank-a"), 3)
    await asyncio.to_thread(net.fund, account, "1.00", "EUR")
    bound = ["--scope=read:accounts", "--account", account.hex()] if is_bound else []
    token = await asyncio.to_thread(token_file, net, office, "--scope=submit", *bound)
    async with running(office, token=token, account=account.hex()) as hub:
        assert await hub.answers(message(uetr)) == ["ACSC"]
        await hub.answers(document("camt.018.001.05"))
        assert ("<Cd>ACTV<" if is_bound else "may not read calendars") in hub.said[0]


async def test_may_wait_holds_a_funded_payment_and_queues_an_unfunded_one(net, office):
    account = await asyncio.to_thread(net.open_account, "bank-a", net.signer("bank-a"), 3)
    reviewer = await asyncio.to_thread(net.open_account, "bank-a", REVIEWER)
    row = {"asset": "EUR", "account": account.hex(), "measure": "amount sent", "per": "payment"}
    row |= {"threshold": "5.00", "action": "hold"}
    queued, both, released, recalled = (str(uuid.uuid4()) for _ in range(4))
    async with net.wallet("bank-a") as bank, net.wallet("bank-a", reviewer, REVIEWER) as officer:
        assert await bank.appoint([reviewer])
        assert await bank.assign_bank_role("settlement-account", account)
        assert await bank.change({"bank_rule": [row]})
        before = await received(net)
        async with running(office, account=account.hex(), may_wait=True) as hub:
            assert await hub.answers(message(queued)) == ["PDNG"]
            assert "queued until" in hub.said[0]
            assert await hub.answers(message(both, amount="6.00")) == ["RJCT MS03"]
            assert await hub.answers(message(queued, RECALL)) == ["CNCL", "RJCT DS02"]
            await asyncio.to_thread(net.fund, account, "12.00", "EUR")
            orders = (message(it, amount="6.00") for it in (released, recalled))
            assert await hub.answers(*orders) == ["PDNG", "PDNG"]
            assert all("held for manual review" in it for it in hub.said)
            held = await bank.resolve(account, payment_id("pacs.008", released))
            assert await officer.release(held)
            assert await hub.answers(message(recalled, RECALL)) == ["ACSC", "CNCL", "RJCT DS02"]
    assert await received(net) == before + 6_00


async def test_a_full_queue_rejects_a_payment_and_a_recall_makes_room(net, office):
    last, over, again = (str(uuid.uuid4()) for _ in range(3))

    def order(uetr: str) -> str:
        return message(uetr).replace("EUR", "USD")

    async with running(office) as hub:
        signing, now_ms = hub.hub.working._parts.paying._ledger.signing, unix_ms()
        queue = QueueTerms(now_ms + 3_600_000, 0, Priority.NORMAL, is_for_customer=False)
        terms = SigningTerms(now_ms, 600_000, may_hold=False, queue=queue)
        payments = [
            signing.sign(n.to_bytes(32), net.account("bank-c"), Amount("USD", 1), ZERO, terms)
            for n in range(1, bounds.QUEUE_PAYMENTS_MAX)
        ]
        await signing.wallet.submit_many(payments, wait="ordered")
        assert await hub.answers(order(last)) == ["PDNG"]
        assert await hub.answers(order(over)) == ["RJCT QUEUE_FULL"]
        assert await hub.answers(message(last, RECALL)) == ["CNCL", "RJCT DS02"]
        assert await hub.answers(order(again)) == ["PDNG"]
    restored = shutil.copytree(net.folder / "hubs" / "bank-a", office.with_name("restored"))
    async with running(restored) as hub:
        assert await hub.answers(order(over)) == ["RJCT QUEUE_FULL"]


@pytest.fixture
def hubs(net: RunningNetwork) -> Iterator[tuple[LocalHub, LocalHub]]:
    """The running gateways of bank-b and bank-c, which have no dollars."""
    made = tuple(LocalHub(LocalNetwork(net.folder), bank) for bank in ("bank-b", "bank-c"))
    for each in made:
        each.make()
    try:
        for each, other in (made, made[::-1]):
            each.know(other)
            each.start()
        yield made
    finally:
        for each in made:
            each.stop()


def send(payer: LocalHub, payee: LocalHub, amount: str) -> str:
    uetr = str(uuid.uuid4())
    text = message(uetr, "pacs.009.001.08", amount).replace("EUR", "USD")
    text = text.replace("BANKFRPP", BICS[payee.bank]).replace("BANKDEFF", BICS[payer.bank])
    payer.hand_in(f"{uetr}.xml", text.encode())
    return uetr


def eventually(read: Callable[[], object], expected: object) -> None:
    until = time.monotonic() + 60
    while read() != expected and time.monotonic() < until:
        time.sleep(0.2)
    assert read() == expected


def reported(hub: LocalHub, uetr: str) -> set[str]:
    return set(statuses(hub).get(uetr, ()))


def delivered(hub: LocalHub) -> list[str]:
    texts = (file.read_text() for file in hub.place("received").glob("*.xml"))
    return sorted(uetr for text in texts for uetr in re.findall("<UETR>(.*?)<", text))


def has_booked(hub: LocalHub, amount: str) -> bool:
    return any(f">{amount}<" in file.read_text() for file in hub.place("booked").glob("*.xml"))


def dollar_statement(hub: LocalHub, day: date) -> Page:
    request = document("camt.060.001.05").replace(account_element("Acct"), "")
    hub.hand_in("request.xml", request.replace("2026-12-23", day.isoformat()).encode())

    def pages() -> list[Page]:
        files = [ReportFile(file.stem, file.read_bytes()) for file in hub.answers()]
        found = [page_of(file) for file in files if b"<BkToCstmrStmt>" in file.content]
        return [page for page in found if page.currency == "USD"]

    eventually(lambda: len(pages()), 1)
    return pages()[0]


def test_only_settled_payments_are_delivered_and_the_days_statements_add_up(net, hubs):
    b, c = hubs
    net.fund(net.account("bank-b"), "1.00", "USD")
    netted, left = send(b, c, "5.00"), send(b, c, "70.00")
    eventually(lambda: (reported(b, netted), reported(b, left)), ({"PDNG"}, {"PDNG"}))
    assert delivered(c) == []
    back = send(c, b, "4.00")
    eventually(lambda: (delivered(b), delivered(c)), ([back], [netted]))
    with net.blocking_wallet("central-bank") as issuer:
        today, close_ms = datetime.now(UTC).date(), unix_ms() + 4_000
        day = BusinessDay(date_number(today), close_ms - 3_600_000, *[close_ms] * 3)
        # Without a following day, the calendar would run out and the date would last to midnight.
        tomorrow = date_number(today + timedelta(days=1))
        following = BusinessDay(tomorrow, close_ms + 3_600_000, *[close_ms + 86_400_000] * 3)
        assert issuer.set_calendar(issuer.plan_calendar("USD", [day, following]))
        eventually(lambda: issuer.calendar("USD").phase.value, "closed")
    for hub in hubs:
        # Once a gateway reports this credit of the next date, its books have passed the close.
        net.fund(net.account(hub.bank), "0.37", "USD")
        eventually(partial(has_booked, hub, "0.37"), True)
    eventually(lambda: reported(b, netted), {"PDNG", "ACSC"})
    for hub, moved, closing in ((b, [-5_00, 1_00, 4_00], 0), (c, [-4_00, 5_00], 1_00)):
        page = dollar_statement(hub, today)
        assert sorted(page.moved) == moved
        assert (page.balances["OPBD"], page.balances["CLBD"]) == (0, closing)
    assert reported(b, left) == {"PDNG"}  # a close leaves the payments that preceded its day
    assert delivered(c) == [netted]
