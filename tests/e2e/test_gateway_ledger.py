"""The gateway tracks the ledger's current state: holds, refunds, keys, assets and tokens."""

import asyncio
import json
import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from localnet.gateway import LocalHub
from localnet.network import LocalNetwork
from tallystick.network.proofs.payment_refs import named_by
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.iso import duplicate_check
from tallystick.services.iso.config import load_config
from tallystick.services.iso.interbank.commands import open_gateway_admin
from tallystick.services.iso.payment_submission import PaymentSubmitter
from tallystick.services.iso.returns import Returns
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import RefundTooLarge, Unreachable
from tallystick.wallet.history.client import BooksClient
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.payment_requests.refunds import refunded_minor
from tallystick.wallet.submission.used_ids import NoOutcome, UsedIds, Word
from tests.e2e.gateway import message, received, running
from tests.e2e.test_token_scopes import bound_token

LIMITS = {"tier": 3, "one_payment": "100.00", "in_24_hours": "100000.00"}
REVIEWER = LocalSigner.generate()
RETURN, RECALL = "pacs.004.001.09", "camt.056.001.08"


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network at protocol level 3, where a bank's payment above 100.00 EUR requires review."""
    folder = tmp_path_factory.mktemp("gateway") / "network"
    with running_network(folder, members=1, parameters=Parameters(window_ms=1_000)) as network:
        network.start_books()
        network.raise_level()
        with network.blocking_wallet("central-bank") as governor:
            limit = {"asset": "EUR", **LIMITS, "people_decide": "500.00"}
            assert governor.change({"limit": [limit]})
        for bank in ("bank-a", "bank-b", "bank-c"):
            network.fund(network.account(bank), "10000.00", "EUR")
            LocalHub(LocalNetwork(network.folder), bank, passes=False).make()
        yield network


@pytest.fixture(scope="module")
def reviewer(net: RunningNetwork) -> bytes:
    account = net.open_account("bank-a", REVIEWER)
    with net.blocking_wallet("bank-a") as bank:
        assert bank.appoint([account])
    return account


@pytest.fixture
def office(net: RunningNetwork, tmp_path: Path) -> Path:
    return Path(shutil.copytree(net.folder / "hubs" / "bank-a", tmp_path / "office"))


@pytest.fixture
def books(net: RunningNetwork) -> Path:
    """The configuration file of a books service that is following the ledger."""
    return net.folder / "books" / "books.toml"


@pytest.fixture
def uetr() -> str:
    return str(uuid.uuid4())


async def indexed(net: RunningNetwork) -> None:
    """Wait until the books service has indexed everything that is final."""
    await asyncio.to_thread(net.fund, net.account("bank-c"), "0.01", "EUR")


async def incoming(net: RunningNetwork, bank: Wallet, uetr: str, kind: str = "pacs.008") -> Entry:
    async with net.wallet("bank-b") as payer:
        assert await payer.pay(bank.account, "50.00", "EUR", id=payment_id(kind, uetr))
    await indexed(net)
    return (await bank.history(limit=1))[0]


@pytest.mark.parametrize(
    ("end", "answers", "moved_minor"),
    [
        ("released", ["ACSC"], 200_00),
        ("denied", ["RJCT MS03"], 0),
        ("cancelled", ["RJCT DS02"], 0),
        ("recalled", ["CNCL", "RJCT DS02"], 0),
        ("expired", ["RJCT AB03"], 0),
    ],
)
async def test_a_held_payment_is_pending_until_it_ends(
    net, reviewer, office, tmp_path, uetr, end, answers, moved_minor
):
    backup = Path(shutil.copytree(office, tmp_path / "backup"))
    order, before = message(uetr, amount="200.00"), await received(net)
    settings = {"may_wait": True, "hold_for_s": 6 if end == "expired" else 0}
    async with (
        running(office, **settings) as hub,
        net.wallet("bank-a") as bank,
        net.wallet("bank-a", reviewer, REVIEWER) as officer,
    ):
        assert await hub.answers(order) == ["PDNG"]
        assert "held for manual review" in hub.said[0]
        held = await bank.resolve(bank.account, payment_id("pacs.008", uetr))
        actions = {"released": officer.let_go, "denied": officer.deny, "cancelled": bank.cancel}
        if end == "recalled":
            await hub.take(message(uetr, RECALL))
        else:
            assert end == "expired" or await actions[end](held)
            await bank.end_of(held, timeout_s=120)
        assert await hub.work() == answers
    async with running(backup, **settings) as restored:
        assert await restored.answers(order) == answers[-1:]
    assert await received(net) == before + moved_minor


async def test_a_held_payment_names_its_message_which_the_payees_bank_keeps_long_enough(
    net, office, uetr
):
    root, announced = b"\1" * 32, []

    class Banks:
        async def hand_over(self, bank, payments):
            announced.extend(payments)
            return [root]

    async with running(office, may_wait=True) as hub, net.wallet("bank-a") as bank:
        hub.hub.working._parts.paying._handing = Banks()
        assert await hub.answers(message(uetr, amount="200.00")) == ["PDNG"]
        held = await bank.resolve(bank.account, payment_id("pacs.008", uetr))
    signed = decode(held.receipt.transaction)
    assert (named_by(signed), signed.valid_until_ms) == (root, announced[0].until_ms)


async def test_without_may_wait_a_payment_above_the_limit_is_rejected(office, uetr):
    async with running(office) as hub:
        assert await hub.answers(message(uetr, amount="200.00")) == ["RJCT AM02"]


@pytest.mark.parametrize(("amount", "answer"), [("30.01", "RJCT AM09"), ("30.00", "ACSC")])
async def test_a_return_counts_earlier_refunds(net, office, books, uetr, amount, answer):
    async with running(office, books=books) as hub, net.wallet("bank-a") as bank:
        assert await bank.refund(await incoming(net, bank, uetr), "20.00")
        assert await hub.answers(message(uetr, RETURN, amount)) == [answer]


async def test_a_refund_counts_an_earlier_return(net, office, books, uetr):
    async with running(office, books=books) as hub, net.wallet("bank-a") as bank:
        payment = await incoming(net, bank, uetr)
        assert await hub.answers(message(uetr, RETURN, "20.00")) == ["ACSC"]
        with pytest.raises(RefundTooLarge):
            await bank.refund(payment, "30.01")
        assert (await bank.refund(payment)).amount_minor == 30_00
        assert (await bank.refund(payment)).settled_before
        assert await refunded_minor(bank, payment, None) == (50_00, 0)


async def test_a_refund_cannot_overtake_a_return_that_is_about_to_be_paid(
    net, office, books, uetr, monkeypatch
):
    reserve = Returns.reserve

    async def then_refund(*arguments):
        assert await reserve(*arguments) is None
        with pytest.raises(RefundTooLarge):
            await bank.refund(payment)

    async with running(office, books=books) as hub, net.wallet("bank-a") as bank:
        payment = await incoming(net, bank, uetr)
        monkeypatch.setattr(Returns, "reserve", then_refund)
        assert await hub.answers(message(uetr, RETURN, "50.00")) == ["ACSC"]


async def test_a_return_does_not_overtake_a_refund(net, office, books, uetr, monkeypatch):
    mark = Returns._mark

    async def after_a_refund(*arguments):
        assert await bank.refund(payment)
        return await mark(*arguments)

    async with running(office, books=books) as hub, net.wallet("bank-a") as bank:
        payment = await incoming(net, bank, uetr)
        monkeypatch.setattr(Returns, "_mark", after_a_refund)
        assert await hub.answers(message(uetr, RETURN, "50.00")) == ["PDNG"]
        assert await hub.work() == ["RJCT AM09"]


async def test_a_payment_to_a_customers_account_is_not_refunded_and_returned(net, office, books):
    key, first, second = LocalSigner.generate(), str(uuid.uuid4()), str(uuid.uuid4())
    account = await asyncio.to_thread(net.open_account, "bank-a", key, 2)
    bound = await asyncio.to_thread(bound_token, net, account, "submit")
    async with (
        running(office, books=books) as hub,
        net.wallet("bank-a", account, key) as customer,
        Wallet.connect(net.file, key, account, bound) as shop,
    ):
        assert await shop.refund(await incoming(net, shop, first))
        assert await hub.answers(message(first, RETURN, "50.00")) == ["RJCT AM09"]
        payment = await incoming(net, customer, second)
        assert await hub.answers(message(second, RETURN, "50.00")) == ["ACSC"]
        for wallet in (customer, shop):
            with pytest.raises(RefundTooLarge):
                await wallet.refund(payment)


@pytest.mark.parametrize(("end", "returned_minor"), [("let_go", 150_00), ("deny", 0)])
async def test_a_bound_token_counts_the_banks_held_and_partial_return(
    net, reviewer, office, books, uetr, end, returned_minor
):
    key = LocalSigner.generate()
    account = await asyncio.to_thread(net.open_account, "bank-a", key, 2)
    bound = await asyncio.to_thread(bound_token, net, account, "submit")
    their_reviewer = await asyncio.to_thread(net.open_account, "bank-b", key)
    async with (
        running(office, books=books, may_wait=True) as hub,
        net.wallet("bank-a") as bank,
        net.wallet("bank-a", reviewer, REVIEWER) as officer,
        net.wallet("bank-b") as payer,
        net.wallet("bank-b", their_reviewer, key) as their_officer,
        Wallet.connect(net.file, key, account, bound) as shop,
    ):
        assert await payer.appoint([their_reviewer])
        id_ = payment_id("pacs.008", uetr)
        await payer.pay(account, "200.00", "EUR", id=id_, may_wait=True)
        assert await their_officer.let_go(await payer.resolve(payer.account, id_))
        await indexed(net)
        (payment,) = await shop.history(limit=1)
        assert await hub.answers(message(uetr, RETURN, "150.00")) == ["PDNG"]
        assert await refunded_minor(shop, payment, None) == (0, 150_00)
        held = await bank.resolve(bank.account, payment_id("pacs.004", uetr))
        assert await getattr(officer, end)(held)
        assert await hub.work() == ["ACSC" if returned_minor else "RJCT MS03"]
        assert await refunded_minor(shop, payment, None) == (returned_minor, 0)
        with pytest.raises(RefundTooLarge):
            await shop.refund(payment, shop.terms.text(200_01 - returned_minor, "EUR"))
        assert await shop.refund(payment, "50.00")


async def test_a_bound_token_does_not_refund_while_it_cannot_check_for_a_return(
    net, uetr, monkeypatch
):
    async def down(*_):
        raise Unreachable("The books service is down.")

    key = LocalSigner.generate()
    account = await asyncio.to_thread(net.open_account, "bank-a", key, 2)
    bound = await asyncio.to_thread(bound_token, net, account, "submit")
    monkeypatch.setattr(BooksClient, "returned", down)
    async with (
        net.wallet("bank-a", account, key) as customer,
        Wallet.connect(net.file, key, account, bound) as shop,
    ):
        payment = await incoming(net, shop, uetr)
        with pytest.raises(Unreachable):
            await shop.refund(payment)
        assert await customer.refund(payment)


async def test_a_return_that_came_in_is_not_returned(net, office, books, uetr):
    async with running(office, books=books) as hub, net.wallet("bank-a") as bank:
        await incoming(net, bank, uetr, "pacs.004")
        assert await hub.answers(message(uetr, RETURN, "50.00")) == ["RJCT AG09"]


async def test_the_books_remember_a_refusal_after_the_nodes_have_pruned_it(
    net, office, books, uetr, monkeypatch
):
    async def all_of(*arguments):
        return set(arguments[-1])

    async def pruned(*_):
        return NoOutcome(Word.LEDGER)

    above_limit = str(uuid.uuid4())
    orders = message(uetr).replace("BANKFRPP", "NEWBFRPP"), message(above_limit, amount="200.00")
    async with running(office) as hub:
        assert await hub.answers(*orders) == ["RJCT AM02", "RJCT RC04"]
    await indexed(net)
    monkeypatch.setattr(duplicate_check, "perhaps_used", all_of)
    monkeypatch.setattr(UsedIds, "outcome_ever", pruned)
    monkeypatch.delattr(Wallet, "submit_many")  # the ledger no longer reserves the ids
    async with running(office, books=books) as hub:
        assert await hub.answers(*orders) == ["RJCT AM02", "RJCT RC04"]


async def test_an_asset_that_was_added_after_genesis_is_paid(net, office, uetr):
    asset = {"code": "NOK", "issuer": "central-bank", "supply_cap": "1000.00"}
    async with running(office) as hub, net.wallet("central-bank") as governor:
        assert await hub.answers(message(str(uuid.uuid4())).replace("EUR", "NOK")) == ["RJCT AM03"]
        assert await governor.change({"asset": [asset], "limit": [{"asset": "NOK", **LIMITS}]})
        assert await governor.issue(net.account("bank-a"), "5.00", "NOK")
        assert await hub.answers(message(uetr).replace("EUR", "NOK")) == ["ACSC"]


async def test_a_replaced_key_is_reported_and_the_new_one_pays(net, tmp_path, uetr, monkeypatch):
    office = Path(shutil.copytree(net.folder / "hubs" / "bank-c", tmp_path / "office"))
    key, keystore, password = LocalSigner.generate(), office / "key.json", office / "key.password"
    for file, text in (
        (keystore, json.dumps(key.to_keystore("a password"))),
        (password, "a password"),
    ):
        file.touch(0o600)
        file.write_text(text)

    async def not_sent(*_, **__):
        return

    async with running(office) as hub, net.wallet("bank-c") as bank:
        with monkeypatch.context() as patch:
            patch.setattr(PaymentSubmitter, "submit", not_sent)
            assert await hub.answers(message(uetr).replace("BANKDEFF", "BANKITMM")) == ["PDNG"]
        assert await bank.replace_keys([key.key])
        await hub.hub.monitor.check()
        assert "no longer a key" in hub.hub.working.trouble
    async with running(office, keystore=keystore, password=password) as hub:
        assert await hub.work() == ["ACSC"]


async def test_a_refused_token_is_reported_and_a_renewed_one_is_read(net, office, uetr):
    token = office / "token.jwt"
    token.write_text(net.token("bank-a").strip()[:-8] + "AAAAAAAA")
    async with running(office, token=token) as hub:
        with capture_logs() as logs:
            await hub.hub.monitor.check()
        assert "rejected the token" in hub.hub.working.trouble
        assert "cannot make payments" in [each["event"] for each in logs]
        token.write_text(net.token("bank-a"))
        await hub.hub.monitor.check()
        assert hub.hub.working.trouble == ""
        assert await hub.answers(message(uetr)) == ["ACSC"]


async def test_a_bank_that_does_not_respond_delays_no_other_payment(office, uetr):
    answered = asyncio.Event()

    class Banks:
        async def hand_over(self, bank, payments):
            if payments[0].payment == payment_id("pacs.008", uetr):
                await answered.wait()
            return [b"\1" * 32]

    async with running(office) as hub:
        parts = hub.hub.working._parts
        parts.paying._handing = Banks()
        await hub.take(message(uetr), message(str(uuid.uuid4())).replace("BANKFRPP", "BANKITMM"))
        working = asyncio.create_task(hub.work())
        assert await parts.answers.wait(120)
        answered.set()
        assert await working == ["ACSC", "ACSC"]


async def test_a_second_gateway_does_not_start_on_the_same_store(net, office, tmp_path):
    same_store = office / "books.toml"
    other_bank = Path(shutil.copytree(net.folder / "hubs" / "bank-b", tmp_path / "other"))
    async with running(office):
        with pytest.raises(OperationalError, match="another gateway is using the store"):
            async with running(office, folder=tmp_path / "second"):
                pass
    with pytest.raises(OperationalError, match="belongs to the gateway of bank"):
        async with running(other_bank, books=same_store):
            pass
    async with running(office, folder=tmp_path / "second"):
        pass


async def test_a_card_can_be_trusted_before_the_store_exists(net, office):
    other = load_config(net.folder / "hubs" / "bank-b" / "iso.toml")
    async with open_gateway_admin(other) as desk:
        await desk.make_card("https://127.0.0.1:7691", new_keys=False, add_to=None)
    for file in office.glob("*.sqlite*"):
        file.unlink()
    async with open_gateway_admin(load_config(office / "iso.toml")) as desk:
        card, name = await desk.know(other.card)
        assert await desk.known() == [(card, "bank-b")] == [(card, name)]
