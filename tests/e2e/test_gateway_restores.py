"""Kills a gateway at each step of processing an order, and restores its store to each earlier step.

The order keeps a single final status. Money moves once if that status is ACSC, and never otherwise.
"""

import re
import shutil
import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import cache
from itertools import count
from pathlib import Path

import pytest

from localnet.gateway import LocalHub
from localnet.network import LocalNetwork
from tallystick.network.iso20022.messages import read_in_parts
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.services.iso import store
from tallystick.services.iso.duplicate_check import DuplicateCheck, unknown
from tallystick.services.iso.message_ids import legacy_key_of
from tallystick.services.iso.payment_status import OPEN, Verdict, refused
from tallystick.services.iso.routing import DirectoryRouter
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.client import Wallet
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.gateway import Running, message, received, running
from tests.unit.network.iso20022.samples import account, agent

DURABLE = ("release", "sign", "end")
"""The store writes that change the contents of a backup."""
RECALL, QUESTION = "camt.056.001.08", "pacs.028.001.03"


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("restores") / "network", members=1) as network:
        network.fund(network.account("bank-a"), "1000.00", "EUR")
        LocalHub(LocalNetwork(network.folder), passes=False).make()
        yield network


@pytest.fixture
def office(net: RunningNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(LocalSigner, "from_keystore", cache(LocalSigner.from_keystore))
    return Path(shutil.copytree(net.folder / "hubs" / "bank-a", tmp_path / "office"))


class Killed(BaseException):
    """Raised to simulate the death of the gateway process."""


def back_up(office: Path) -> dict[Path, bytes]:
    """Copy the store and its keys while the gateway runs."""
    copies = {}
    for file in office.glob("*.sqlite"):
        with closing(sqlite3.connect(file)) as database:
            copies[file] = database.serialize()
    return copies


def restore(backup: dict[Path, bytes]) -> None:
    for file, content in backup.items():
        for each in file.parent.glob(f"{file.name}*"):
            each.unlink()
        file.write_bytes(content)


class Life:
    """One run of a gateway process. Each durable write and each submission counts as a step."""

    def __init__(self, hub: Running, office: Path, steps: int, patch: pytest.MonkeyPatch) -> None:
        self.office, self.steps_left = office, steps
        self.backups = [back_up(office)]
        self.in_flight = []
        """Transactions that were sent as the process died and have not been ordered yet."""
        keep, submit_many = hub.database.keep, Wallet.submit_many

        async def kept(work, *arguments):
            if self.steps_left < 0:
                raise Killed
            result = await keep(work, *arguments)
            if work.__name__ in DURABLE:
                self.backups.append(back_up(office))
                self.step()
            return result

        async def submitted(wallet, transactions, **options):
            self.in_flight = list(transactions)
            self.step()
            self.in_flight = []
            ends = await submit_many(wallet, transactions, **{**options, "ended": None})
            self.step()
            for position, end in enumerate(ends):
                (options.get("ended") or (lambda *_: None))(position, end)
            return ends

        patch.setattr(hub.database, "keep", kept)
        patch.setattr(Wallet, "submit_many", submitted)

    def step(self) -> None:
        self.steps_left -= 1
        if self.steps_left < 0:
            raise Killed


def route_with(patch: pytest.MonkeyPatch, verdict: Verdict) -> None:
    async def routes(_, messages):
        return [verdict] * len(messages)

    patch.setattr(DirectoryRouter, "routes", routes)


async def paid(hub: Running, uetr: str, patch: pytest.MonkeyPatch, said: list[str]) -> None:
    said += await hub.answers(message(uetr))


async def rejected(hub: Running, uetr: str, patch: pytest.MonkeyPatch, said: list[str]) -> None:
    """Reject the order for an unknown payee during this run only, so that a later run could pay
    it.
    """
    route_with(patch, refused("RC04", "The payee is unknown."))
    said += await hub.answers(message(uetr))


async def recalled(hub: Running, uetr: str, patch: pytest.MonkeyPatch, said: list[str]) -> None:
    route_with(patch, Verdict(OPEN, None, "The payee's bank is down."))
    said += await hub.answers(message(uetr))
    said += await hub.answers(message(uetr, RECALL))


async def resent(hub: Running, uetr: str) -> list[str]:
    return [*await hub.work(), *await hub.answers(message(uetr)), *await hub.work()]


async def recalled_then_resent(hub: Running, uetr: str) -> list[str]:
    return [*await hub.answers(message(uetr, RECALL)), *await resent(hub, uetr)]


@pytest.mark.parametrize(
    ("before", "after", "undisturbed"),
    [
        (paid, resent, "ACSC"),
        (paid, recalled_then_resent, "ACSC"),
        (rejected, resent, "RJCT RC04"),
        (recalled, resent, "CNCL"),
    ],
)
async def test_an_order_keeps_its_final_status(
    net, office, monkeypatch, before, after, undisturbed
):
    empty = back_up(office)
    for steps in count():
        for restored in count():
            restore(empty)
            uetr, balance, said = str(uuid.uuid4()), await received(net), []
            async with running(office) as hub:
                with monkeypatch.context() as patch, suppress(Killed):
                    life = Life(hub, office, steps, patch)
                    await before(hub, uetr, patch, said)
            assert life.steps_left < 0 or undisturbed in said
            restore(life.backups[restored])  # the last backup is a plain restart
            async with running(office) as hub, net.wallet("bank-a") as bank:
                said += await after(hub, uetr)
                await bank.submit_many(life.in_flight)
                said += await hub.answers(message(uetr, QUESTION))
            case = steps, restored, said
            (final,) = {each for each in said if each[:4] in ("ACSC", "RJCT")} or {None}
            assert final is not None, case
            assert await received(net) - balance == (100 if final == "ACSC" else 0), case
            assert not (final == "ACSC" and "CNCL" in said), case
            if restored == len(life.backups) - 1:
                break
        if life.steps_left >= 0:
            break
    assert steps >= 4, "the test no longer intercepts the gateway's steps"


async def test_a_store_that_lacks_a_payment_reports_what_the_ledger_has(net, office, monkeypatch):
    empty = back_up(office)
    settled, refused_, cancelled, unused = (str(uuid.uuid4()) for _ in range(4))
    async with running(office) as hub:
        for life, uetr in ((paid, settled), (rejected, refused_), (recalled, cancelled)):
            with monkeypatch.context() as patch:
                await life(hub, uetr, patch, [])
    for uetr, status, resolution in (
        (settled, "ACSC", "RJCR NARR"),
        (refused_, "RJCT RC04", "CNCL"),
        (cancelled, "RJCT DS02", "CNCL"),
        (unused, "PDNG", "RJCR NOOR"),
    ):
        restore(empty)
        async with running(office) as hub:
            assert await hub.answers(message(uetr, QUESTION)) == [status]
            assert await hub.answers(message(uetr, RECALL)) == [resolution]
            report = await hub.hub.working._parts.asked.status_from_ledger(uetr, None)
            assert report is None if uetr == unused else f">{status[:4]}<".encode() in report


async def test_a_reused_uetr_is_rejected_only_when_it_can_no_longer_be_paid(office, monkeypatch):
    empty, uetr = back_up(office), str(uuid.uuid4())
    second = message(uetr, amount="2.00")
    async with running(office) as hub:
        with monkeypatch.context() as patch:
            route_with(patch, Verdict(OPEN))
            assert await hub.answers(message(uetr), second) == ["PDNG", "PDNG"]
        assert await hub.work() == ["ACSC", "RJCT AM05"]
    restore(empty)
    async with running(office) as hub:
        assert await hub.answers(second) == ["RJCT AM05"]


async def test_the_recall_of_a_covered_payment_also_stops_its_cover(office):
    uetr = str(uuid.uuid4())
    async with running(office) as hub:
        assert await hub.answers(message(uetr).replace("INDA", "COVE")) == ["RJCT AG03"]
        assert await hub.answers(message(uetr, RECALL)) == ["CNCL"]
        assert await hub.answers(message(uetr, "pacs.009.001.08")) == ["RJCT DS02"]
        assert await hub.database.read(store.waiting) == (0, None)


async def test_a_refusal_uses_the_id_and_moves_no_money(net, office):
    uetr = str(uuid.uuid4())
    async with running(office) as hub, net.wallet("bank-a") as bank:
        balance = (await bank.balance(confirmed=True)).minor
        assert await hub.answers(message(uetr).replace("BANKFRPP", "NEWBFRPP")) == ["RJCT RC04"]
        id_ = payment_id("pacs.008", uetr)
        assert not await bank.pay(net.account("bank-b"), "1.00", "EUR", id=id_)
        assert (await bank.balance(confirmed=True)).minor == balance


async def test_an_order_that_an_earlier_release_paid_under_its_former_id_is_not_paid_again(
    net, office
):
    file = message("", "pain.001.001.09").replace("M-1", uuid.uuid4().hex)
    file = file.replace("<Cdtr>", agent("CdtrAgt", "BANKFRPP") + "<Cdtr>")
    orders = [each for each in read_in_parts([file.encode()]) if each.order]
    async with running(office) as hub, net.wallet("bank-a") as bank:
        for order in orders:
            amount = bank.terms.text(order.content.batches[0].orders[0].amount.minor, "EUR")
            assert await bank.pay(net.account("bank-b"), amount, "EUR", id=legacy_key_of(order))
        balance = await received(net)
        assert await hub.answers(file) == ["ACSC"] * 2
        assert await received(net) == balance


def customer_file(message_id: str, *amounts: str) -> str:
    """Return a pain.001 with one order without a UETR for each amount."""
    file = message("", "pain.001.001.09").replace("M-1", message_id)
    first, *_ = orders = re.findall("<CdtTrfTxInf>.*?</CdtTrfTxInf>", file, re.DOTALL)
    first = first.replace("<Cdtr>", agent("CdtrAgt", "BANKFRPP") + "<Cdtr>")
    new = "".join(re.sub(r'(Ccy="EUR">)[0-9.]+', rf"\g<1>{each}", first) for each in amounts)
    file = re.sub("<CtrlSum>.*?</CtrlSum>", "", file.replace("".join(orders), new))
    return re.sub("<NbOfTxs>[0-9]+<", f"<NbOfTxs>{len(amounts)}<", file)


@pytest.mark.parametrize("amounts", [("1.00", "2.00", "4.00"), ("4.00", "1.00", "2.00"), ("1.00",)])
async def test_a_reused_msgid_is_rejected_after_a_restore(net, office, amounts):
    empty, id_, balance = back_up(office), uuid.uuid4().hex, await received(net)
    first, second = customer_file(id_, "1.00", "2.00"), customer_file(id_, *amounts)
    async with running(office) as hub:
        assert await hub.answers(first) == ["ACSC"] * 2
    restore(empty)
    async with running(office) as hub:
        assert (await hub.hub.inbox._intake.take([second.encode()])).bad.reason == "DU01"
        later = re.sub("<CreDtTm>[^<]*", "<CreDtTm>2026-01-02T03:04:05Z", first)
        assert await hub.answers(later) == ["ACSC"] * 2
    assert await received(net) == balance + 3_00


async def test_a_reused_msgid_that_is_accepted_while_the_nodes_are_down_pays_nothing(
    net, office, monkeypatch
):
    async def unreachable(_, ids):
        return dict.fromkeys(ids, unknown("No node responds."))

    empty, id_, balance = back_up(office), uuid.uuid4().hex, await received(net)
    async with running(office) as hub:
        assert await hub.answers(customer_file(id_, "1.00")) == ["ACSC"]
    restore(empty)
    async with running(office) as hub:
        with monkeypatch.context() as patch:
            patch.setattr(DuplicateCheck, "among", unreachable)
            assert await hub.answers(customer_file(id_, "4.00", "1.00")) == ["PDNG"] * 2
        assert await hub.work() == ["RJCT AM05"] * 2
    assert await received(net) == balance + 1_00


def with_uetr(file: str, position: int, uetr: str) -> str:
    """Give a UETR to the order at a 0-based position."""
    end = list(re.finditer("</EndToEndId>", file))[position].end()
    return f"{file[:end]}<UETR>{uetr}</UETR>{file[end:]}"


def swapped_accounts(id_: str) -> tuple[str, str]:
    file = customer_file(id_, "1.00")
    (ours,) = re.findall("<PmtInf>.*</PmtInf>", file, re.DOTALL)
    other = ours.replace(account("DbtrAcct"), account("DbtrAcct", "DE02120300000000202051"))
    file = file.replace("<NbOfTxs>1<", "<NbOfTxs>2<", 1)
    return file.replace(ours, ours + other), file.replace(ours, other + ours)


def swapped_uetr(id_: str) -> tuple[str, str]:
    file, uetr = customer_file(id_, "1.00", "1.00"), str(uuid.uuid4())
    return with_uetr(file, 0, uetr), with_uetr(file, 1, uetr)


def added_uetrs(id_: str) -> tuple[str, str]:
    file = customer_file(id_, "1.00", "1.00")
    return file, with_uetr(with_uetr(file, 0, str(uuid.uuid4())), 1, str(uuid.uuid4()))


def removed_uetrs(id_: str) -> tuple[str, str]:
    return added_uetrs(id_)[::-1]


@pytest.mark.parametrize("is_checked_on_intake", [True, False])
@pytest.mark.parametrize("files", [swapped_accounts, swapped_uetr, added_uetrs, removed_uetrs])
async def test_the_same_amounts_under_other_payment_ids_pay_nothing_after_a_restore(
    net, office, monkeypatch, files, is_checked_on_intake
):
    empty, balance = back_up(office), await received(net)
    first, second = files(uuid.uuid4().hex)
    async with running(office) as hub:
        assert await hub.answers(first) == ["ACSC"] * 2
    restore(empty)
    async with running(office) as hub:
        intake = hub.hub.inbox._intake
        if not is_checked_on_intake:  # as when the nodes are unreachable
            monkeypatch.setattr(intake, "_reused", None)
        taken = await intake.take([second.encode()])
        said = await hub.work()
    assert await received(net) == balance + 2_00
    assert taken.bad.reason == "DU01" if is_checked_on_intake else "RJCT AM05" in said


COVER = "pacs.009.001.08"


def covered(uetr):
    return message(uetr).replace("INDA", "COVE")


def recall_of(uetr, name="pacs.008.001.08"):
    return message(uetr, RECALL).replace("pacs.008.001.08<", f"{name}<")


def cancelled(answers):
    return any("CNCL" in each for each in answers)


async def test_a_recall_stops_the_cover_of_a_payment_that_has_no_response_yet(net, office):
    uetr, before = str(uuid.uuid4()), await received(net)
    async with running(office) as hub:
        assert cancelled(await hub.answers(covered(uetr), recall_of(uetr)))
        await hub.answers(message(uetr, COVER))
    assert await received(net) == before


async def test_a_recall_does_not_report_a_settled_cover_as_cancelled(net, office):
    uetr, before = str(uuid.uuid4()), await received(net)
    async with running(office) as hub:
        await hub.answers(message(uetr, COVER))
        assert not cancelled(await hub.answers(covered(uetr), recall_of(uetr)))
    assert await received(net) > before


async def test_a_failed_lookup_after_a_restore_does_not_cancel_a_settled_cover(
    net, office, monkeypatch
):
    empty, uetr, before = back_up(office), str(uuid.uuid4()), await received(net)
    async with running(office) as hub:
        await hub.answers(covered(uetr), message(uetr, COVER))
    restore(empty)
    among, failures = DuplicateCheck.among, [unknown("No node responds.")]

    async def fails_once(self, ids, *more):
        if ids and failures:
            return dict.fromkeys(ids, failures.pop())
        return await among(self, ids, *more)

    async with running(office) as hub:
        monkeypatch.setattr(DuplicateCheck, "among", fails_once)
        answers = await hub.answers(recall_of(uetr)) + await hub.work()
    assert not failures
    assert not cancelled(answers)
    assert await received(net) > before


@pytest.mark.parametrize(
    ("known", "lost"), [("pacs.008.001.08", COVER), (COVER, "pacs.008.001.08")]
)
async def test_a_recall_stops_the_named_payment_even_if_a_restore_lost_it(
    net, office, monkeypatch, known, lost
):
    empty, uetr, before = back_up(office), str(uuid.uuid4()), await received(net)
    async with running(office) as hub:
        with monkeypatch.context() as patch:
            route_with(patch, refused("RC04", "Unknown bank."))
            await hub.answers(message(uetr, known))
        with monkeypatch.context() as patch:
            route_with(patch, Verdict(OPEN))
            await hub.answers(message(uetr, lost))
    restore(empty)
    async with running(office) as hub:
        assert cancelled(await hub.answers(recall_of(uetr, lost)))
        await hub.answers(message(uetr, lost))
    assert await received(net) == before


async def test_reordered_orders_of_equal_amounts_pay_nothing_after_a_restore(
    net, office, monkeypatch
):
    empty, before = back_up(office), await received(net)
    file = customer_file(uuid.uuid4().hex, "1.00", "1.00")
    order = re.findall("<CdtTrfTxInf>.*?</CdtTrfTxInf>", file, re.DOTALL)[0]
    alice, bob = (re.sub("<EndToEndId>[^<]*", f"<EndToEndId>{n}", order) for n in ("ALICE", "BOB"))
    routes = DirectoryRouter.routes

    async def bob_waits(self, messages):
        found = zip(messages, await routes(self, messages), strict=True)
        return [Verdict(OPEN) if b">BOB<" in each.canonical else route for each, route in found]

    async with running(office) as hub:
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryRouter, "routes", bob_waits)
            await hub.answers(file.replace(order + order, alice + bob))
    assert await received(net) - before == 100
    restore(empty)
    async with running(office) as hub:
        reordered = file.replace(order + order, bob + alice)
        assert (await hub.hub.inbox._intake.take([reordered.encode()])).bad.reason == "DU01"
        await hub.work()
    assert await received(net) - before == 100
