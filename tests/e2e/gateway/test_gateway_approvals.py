"""A gateway payment above the signing limits waits for a second person.

Whatever races or crashes, it gets one final status, and money moves only if that is ACSC.
"""

import asyncio
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from itertools import count, product
from pathlib import Path

import pytest
from sqlalchemy import select

from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S
from tallystick import LocalSigner
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Transfer
from tallystick.services.books.app.http_server import PaymentSubmitter
from tallystick.services.books.payments.approvals import batches
from tallystick.services.books.payments.approvals.actions import ApprovalActions
from tallystick.services.books.payments.approvals.routes import serialize_approval
from tallystick.services.books.people.personal_records import KINDS
from tallystick.services.compliance.screening.hits import BlockedPayment, ListMatch, ScreenedParty
from tallystick.services.database.queries.approvals import ApprovalView, list_approvals
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.approvals import build_signed_transaction
from tallystick.services.database.tables.screening import HITS
from tallystick.services.database.tables.user_data import APPROVAL_EVENTS, APPROVALS
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.iso.payment import payment_processor
from tallystick.services.iso.payment.approval_requests import status_for_approval
from tallystick.services.iso.payment.payment_signer import PaymentSigner
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.screening.screener import MessageScreening
from tallystick.services.iso.status.lookups import Unavailable
from tallystick.services.iso.store.stored_messages import split_subject_ids
from tallystick.services.personal_data.record_kinds import DataSubject
from tallystick.wallet.client import Wallet
from tallystick.wallet.history.approval_messages import summarize_message
from tests.books.postgres import server
from tests.books.reviewers import clear_signed
from tests.e2e.gateway.gateway_crashes import (
    CrashingGatewayRun,
    Killed,
    back_up_store,
    restore_store,
)
from tests.e2e.gateway.gateway_network import GatewayNetwork, run_gateway_network
from tests.e2e.gateway.stepped_gateway import (
    GatewayDriver,
    build_customer_file,
    build_message,
    fetch_payee_balance,
    run_gateway,
)
from tests.unit.services.iso.instant_samples import build_instant

__all__ = ["server"]

RECALL, STATUS_REQUEST = "camt.056.001.08", "pacs.028.001.03"
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayNetwork]:
    """Bank-a's gateway may pay 2.00 EUR at a time, and 3.00 in 24 hours. It has no USD."""
    with run_gateway_network(tmp_path_factory.mktemp("gateway-approvals") / "network") as network:
        gateway = network.gateways["bank-a"]
        network.fund(gateway.account, "1000.00", "EUR")
        gateway.set_signing_limits({"EUR": ("2", "3"), "USD": ("9", "99")})
        yield network


@pytest.fixture
def gateway_dir(net: GatewayNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(LocalSigner, "from_keystore", cache(LocalSigner.from_keystore))
    return net.copy_gateway(tmp_path / "gateway")


@dataclass
class Treasurer:
    """The second person, who acts on the gateway's store as the books service does."""

    net: GatewayNetwork
    hub: GatewayDriver

    @property
    def signer(self) -> LocalSigner:
        return self.net.gateways["bank-a"].signers[1]

    @property
    def actions(self) -> ApprovalActions:
        bank = int(LocalNetwork(self.net.folder).bank_ids["bank-a"])
        books = Books(
            self.hub.database, self.net.file.genesis, vault=self.hub.gateway.worker._parts.vault
        )
        rules, viewer = PaymentSubmitter(self.net.file), Viewer("token:tess", participant=bank)
        return ApprovalActions(books, rules, viewer, self.net.token("bank-a"), unix_ms())

    async def list(self, is_open: bool = True) -> tuple[ApprovalView, ...]:
        actions = self.actions
        page = await actions.books.run_query(
            list_approvals, actions.viewer, is_open, None, unix_ms()
        )
        return page.approvals

    async def approve(self, view: ApprovalView) -> ApprovalView:
        signature = self.signer.sign(view.stored.digest, view.stored.transaction)
        commitment = get_payment_reference(view.stored.transaction)
        return await self.actions.approve(view.id, self.signer.key, signature, commitment)

    async def state(self, view: ApprovalView) -> str:
        return (await self.actions.get(view.id)).state

    async def read_events(self) -> tuple[str, ...]:
        query = select(APPROVAL_EVENTS.c.type).order_by(APPROVAL_EVENTS.c.number)
        return await self.hub.database.read(lambda connection: tuple(connection.scalars(query)))


async def send_large(treasurer: Treasurer, uetr: str) -> ApprovalView:
    assert await treasurer.hub.answers(build_message(uetr, amount="3.00")) == ["PDNG"]
    (view,) = await treasurer.list()
    return view


def expire_approvals(patch: pytest.MonkeyPatch) -> None:
    def judge_a_day_later(approval, now_ms):
        return status_for_approval(approval, now_ms + DAY_MS)

    patch.setattr(payment_processor, "status_for_approval", judge_a_day_later)


async def test_large_payment_is_screened_and_paid_after_its_approval(net, gateway_dir, monkeypatch):
    screened = []

    def record_screening(_, connection, payer, payments, until_ms, originals):
        screened.extend(row.key for row, _ in payments)
        return []

    monkeypatch.setattr(MessageScreening, "add_outgoing_requests", record_screening)
    uetr, balance = str(uuid.uuid4()), await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        view = await send_large(treasurer, uetr)
        facts = dict(summarize_message(view.stored.message.document).facts)
        assert (facts["Debtor"], facts["UETR"]) == ("Müller & Söhne", uetr)
        assert view.stored.transaction.valid_until_ms > unix_ms() + DAY_MS // 2
        assert await hub.answers(build_message(uetr, STATUS_REQUEST)) == ["PDNG"]
        assert "awaits approval" in hub.responses[0]
        signature = treasurer.signer.sign(view.stored.digest, view.stored.transaction)
        with pytest.raises(Refused, match="which your client did not show"):
            await treasurer.actions.approve(view.id, treasurer.signer.key, signature)
        approved = serialize_approval(await treasurer.approve(view))
        assert (approved.state, approved.transaction) == ("approved", view.stored.raw.hex())
        assert (screened, await fetch_payee_balance(net)) == ([], balance)
    async with run_gateway(gateway_dir, give_up_s=1) as hub:
        treasurer = Treasurer(net, hub)
        assert await hub.process_messages() == ["ACSC"]
        assert screened == [derive_payment_id("pacs.008", uetr)]
        assert await treasurer.state(view) == "settled"
        assert await treasurer.read_events() == ("waiting", "signed", "approved")
    assert await fetch_payee_balance(net) == balance + 300


async def test_payment_above_the_daily_limit_waits_although_the_limit_was_cached(net, gateway_dir):
    async with run_gateway(gateway_dir) as hub:
        first, second = (build_message(str(uuid.uuid4()), amount="2.00") for _ in range(2))
        assert await hub.answers(first) == ["ACSC"]
        assert await hub.answers(second) == ["PDNG"]
        await hub.process_messages()
        treasurer = Treasurer(net, hub)
        await treasurer.approve(*await treasurer.list())
        assert await hub.process_messages() == ["ACSC"]


async def test_orders_of_one_file_are_approved_together(net, gateway_dir):
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        await hub.take(build_customer_file(uuid.uuid4().hex, "3.00", "1.00", "4.00"))
        assert await hub.process_messages() == ["ACSC", "PDNG", "PDNG"]
        views = await treasurer.list()
        (batch,) = {view.stored.batch for view in views}
        assert all(summarize_message(view.stored.message.document).creditor for view in views)
        digests = [view.stored.digest for view in views]
        signatures = {digest: treasurer.signer.sign(digest, None) for digest in digests}
        await batches.approve_batch(
            treasurer.actions, batch.hex(), treasurer.signer.key, signatures
        )
        assert await hub.process_messages() == ["ACSC", "ACSC"]


async def decline(treasurer: Treasurer, view: ApprovalView, uetr: str, patch) -> list[str]:
    await treasurer.actions.decline(view.id, "Wrong payee")
    return await treasurer.hub.process_messages()


async def recall(treasurer: Treasurer, view: ApprovalView, uetr: str, patch) -> list[str]:
    return await treasurer.hub.answers(build_message(uetr, RECALL))


async def expire(treasurer: Treasurer, view: ApprovalView, uetr: str, patch) -> list[str]:
    expire_approvals(patch)
    return await treasurer.hub.process_messages()


async def approve(treasurer: Treasurer, view: ApprovalView, uetr: str, patch) -> list[str]:
    await treasurer.approve(view)
    return await treasurer.hub.process_messages()


ENDINGS = [
    (decline, ["RJCT DS04"], "declined"),
    (recall, ["CNCL", "RJCT DS02"], "declined"),
    (expire, ["RJCT AB03"], "expired"),
]


@pytest.mark.parametrize(("end", "statuses", "state"), ENDINGS)
async def test_ending_is_reported_only_after_its_marker(
    net, gateway_dir, monkeypatch, end, statuses, state
):
    async def lose_markers(_, markers, *__):
        return {marker.id: Unavailable("no node responds") for marker in markers}

    uetr = str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        view = await send_large(treasurer, uetr)
        with monkeypatch.context() as patch:
            patch.setattr(RefusalRecorder, "_submit_markers", lose_markers)
            assert set(await end(treasurer, view, uetr, monkeypatch)) <= {"PDCR"}
        assert await treasurer.state(view) == ("waiting" if end is expire else "closing")
        assert await treasurer.read_events() == ("waiting",)
        assert await hub.process_messages() == statuses
        assert await treasurer.state(view) == state
        assert await treasurer.read_events() == ("waiting", state)
        with pytest.raises(Refused):
            await treasurer.approve(view)


def check_single_outcome(statuses: list[str], paid_minor: int) -> str:
    final_statuses = {status for status in statuses if status[:4] in ("ACSC", "RJCT")}
    assert len(final_statuses) == 1, statuses
    (final_status,) = final_statuses
    assert paid_minor == (300 if final_status == "ACSC" else 0), statuses
    assert not (final_status == "ACSC" and "CNCL" in statuses), statuses
    return final_status


@pytest.mark.parametrize("end", [decline, recall, expire])
@pytest.mark.parametrize("winner", ["signature", "marker", "either"])
async def test_ending_races_with_the_last_signature(net, gateway_dir, monkeypatch, end, winner):
    """The signature lands in a store that is then lost, while its payment is still in flight."""
    uetr, balance = str(uuid.uuid4()), await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        view = await send_large(treasurer, uetr)
        backup = back_up_store(gateway_dir)
        in_flight = build_signed_transaction((await treasurer.approve(view)).stored)
    restore_store(backup)
    async with run_gateway(gateway_dir) as hub, net.gateway_wallet("bank-a") as bank:
        treasurer, submit_markers = Treasurer(net, hub), RefusalRecorder._submit_markers

        async def race(recorder, markers, *arguments):
            if not markers or winner == "marker":
                return await submit_markers(recorder, markers, *arguments)
            payment = asyncio.create_task(bank.submit_many([in_flight]))
            if winner == "signature":
                await payment
            return (await asyncio.gather(submit_markers(recorder, markers, *arguments), payment))[0]

        monkeypatch.setattr(RefusalRecorder, "_submit_markers", race)
        statuses = await end(treasurer, view, uetr, monkeypatch)
        await bank.submit_many([in_flight])
        statuses += await hub.process_messages()
        final_status = check_single_outcome(statuses, await fetch_payee_balance(net) - balance)
        assert winner == "either" or (final_status == "ACSC") == (winner == "signature")
        assert (await treasurer.state(view) == "settled") == (final_status == "ACSC")
        assert (len(await treasurer.read_events()) == 1) == (final_status == "ACSC")


@contextmanager
def freeze_before(step: str, hub: GatewayDriver) -> Iterator[tuple[asyncio.Event, asyncio.Event]]:
    """Stop an instance before it stores or submits a payment. Yield `frozen` and `resume`."""
    frozen, resume = asyncio.Event(), asyncio.Event()
    write, submit = hub.database.write_durably, Wallet.submit_many

    async def wait_at(name):
        if name == step:
            frozen.set()
            await resume.wait()

    async def write_late(work, *arguments):
        await wait_at(work.__name__)
        return await write(work, *arguments)

    async def submit_late(wallet, transactions, **options):
        if transactions and wallet is hub.gateway.monitor.wallet:
            await wait_at("submit_many")
        return await submit(wallet, transactions, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hub.database, "write_durably", write_late)
        patch.setattr(Wallet, "submit_many", submit_late)
        yield frozen, resume


async def race_instances(payer: Treasurer, other: Treasurer, end, step: str) -> None:
    """One instance pays after the last signature, while the other ends the payment."""

    async def attempt(action, treasurer):
        with suppress(Refused):
            return await action(treasurer, view, uetr, None)
        return await treasurer.hub.process_messages()

    uetr, balance = str(uuid.uuid4()), await fetch_payee_balance(payer.net)
    view = await send_large(payer, uetr)
    with freeze_before(step, payer.hub) as (frozen, resume):
        paying = asyncio.create_task(attempt(approve, payer))
        if step:
            await asyncio.wait_for(frozen.wait(), TIMEOUT_S)
        statuses = await attempt(end, other)
        resume.set()
        statuses += await paying
    for treasurer in (other, payer):
        statuses += await treasurer.hub.process_messages()
    final_status = check_single_outcome(statuses, await fetch_payee_balance(payer.net) - balance)
    assert statuses.count(final_status) == 1, (end, step, statuses)
    assert await other.state(view) == ("settled" if final_status == "ACSC" else "declined")
    if (end, step) == (recall, "store_signed"):
        assert sorted(statuses) == ["CNCL", "RJCT DS02"]


async def test_two_instances_race_the_last_signature_with_a_decline_or_recall(
    net, gateway_dir, server, tmp_path
):
    """The drivers ignore claims, as an instance does that resumes after its claim has expired."""
    await net.move_to_postgresql(gateway_dir, server)
    async with (
        run_gateway(gateway_dir) as first,
        run_gateway(gateway_dir, folder=tmp_path / "second") as second,
    ):
        second.out_folder = tmp_path / "second" / "out"
        for end, step in product((recall, decline, approve), ("store_signed", "submit_many", "")):
            await race_instances(Treasurer(net, first), Treasurer(net, second), end, step)


@pytest.mark.parametrize("end", [recall, expire])
async def test_approved_payment_is_stopped_until_the_gateway_submits_it(
    net, gateway_dir, monkeypatch, end
):
    uetr, balance = str(uuid.uuid4()), await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        view = await treasurer.approve(await send_large(treasurer, uetr))
        statuses = await end(treasurer, view, uetr, monkeypatch)
    assert check_single_outcome(statuses, await fetch_payee_balance(net) - balance) != "ACSC"


@pytest.mark.long(after=1)
@pytest.mark.parametrize("end", [approve, decline, recall, expire])
async def test_final_status_survives_any_crash_or_restore(net, gateway_dir, monkeypatch, end):
    """The gateway stops after each step, and then its store is restored to each step. The
    treasurer then does the opposite if the approval is open.
    """
    empty_backup, opposite = back_up_store(gateway_dir), decline if end is approve else approve

    async def pass_restore() -> None:
        """After a restore, a rejection waits until the books have a later block."""
        await asyncio.to_thread(net.fund, net.account("bank-c"), "0.01")
        await net.index(gateway_dir)

    async def run_once(steps: int, backup_index: int) -> CrashingGatewayRun:
        restore_store(empty_backup)
        uetr, balance, statuses = str(uuid.uuid4()), await fetch_payee_balance(net), []
        async with run_gateway(gateway_dir) as hub:
            await pass_restore()
            treasurer = Treasurer(net, hub)
            await hub.take(build_message(uetr, amount="3.00"))
            with monkeypatch.context() as patch, suppress(Killed):
                run = CrashingGatewayRun(hub, gateway_dir, steps, patch)
                statuses += await hub.process_messages()
                statuses += await end(treasurer, *await treasurer.list(), uetr, patch)
            was_told_failure = {"declined", "expired"} & set(await treasurer.read_events())
        restore_store(run.backups[backup_index])
        async with run_gateway(gateway_dir) as hub, net.gateway_wallet("bank-a") as bank:
            await pass_restore()
            treasurer = Treasurer(net, hub)
            statuses += await hub.process_messages()
            for view in await treasurer.list():
                statuses += await opposite(treasurer, view, uetr, None)
            await bank.submit_many(run.in_flight)
            statuses += await hub.answers(build_message(uetr, STATUS_REQUEST))
            assert await treasurer.list() == ()
        final_status = check_single_outcome(statuses, await fetch_payee_balance(net) - balance)
        assert not (was_told_failure and final_status == "ACSC"), (steps, backup_index)
        return run

    for steps in count():
        run = await run_once(steps, -1)
        if run.steps_left >= 0:
            break
    assert steps >= 5, "the test no longer intercepts the gateway's steps"
    for backup_index in range(len(run.backups) - 1):
        await run_once(steps, backup_index)


async def test_only_the_approved_message_is_settled_after_a_restore(net, gateway_dir, monkeypatch):
    async def choose_transfer(*args):
        return replace(await compute_terms(*args), may_hold=False, queue=None)

    compute_terms, empty_backup = PaymentSigner.compute_terms, back_up_store(gateway_dir)
    monkeypatch.setattr(PaymentSigner, "compute_terms", choose_transfer)
    uetr, balance = str(uuid.uuid4()), await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        view = await treasurer.approve(await send_large(treasurer, uetr))
        assert isinstance(view.stored.transaction, Transfer)
        assert await hub.process_messages() == ["ACSC"]
    restore_store(empty_backup)
    paid = build_message(uetr, amount="3.00")
    other = paid.replace("Boulangerie", "Boucherie").replace("M-1", "M-9")
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(other) == ["AM05"]
        assert await hub.answers(paid) == ["ACSC"]
    assert await fetch_payee_balance(net) == balance + 300


async def send_unfunded(hub: GatewayDriver, uetr: str, amount: str) -> None:
    assert await hub.answers(build_message(uetr, amount=amount).replace("EUR", "USD")) == ["PDNG"]


async def test_one_key_cancels_a_queued_payment_that_two_have_signed(net, gateway_dir):
    uetr = str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        await send_unfunded(hub, uetr, "700")
        await treasurer.approve(*await treasurer.list())
        assert await hub.process_messages() == []
        assert await hub.answers(build_message(uetr, STATUS_REQUEST)) == ["PDNG"]
        assert "queued" in hub.responses[0]
        assert await hub.answers(build_message(uetr, RECALL)) == ["CNCL", "RJCT DS02"]


async def test_recall_leaves_a_payment_that_a_hit_has_stopped(net, gateway_dir):
    uetr = str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub, net.gateway_wallet("bank-a") as bank:
        await send_unfunded(hub, uetr, "7")
        id_ = derive_payment_id("pacs.008", uetr)
        digest = (await bank.fetch_outcome(bank.account, id_)).reference.digest
        parts = hub.gateway.worker._parts
        bank_id = LocalNetwork(net.folder).bank_ids["bank-a"]
        stopped = BlockedPayment(digest, bank.account, id_, "USD", 7_00, unix_ms())
        match = ListMatch("list", "1", b"1", "Isenkrau", 100, (), ())
        finding = Finding(bank_id, ScreenedParty("Isenkrau", "creditor"), (match,), None, stopped)
        await hub.database.write(record_findings, parts.vault, [finding], unix_ms())
        assert await hub.answers(build_message(uetr, RECALL)) == ["PDCR"]
        assert "The outcome of the payment is not known yet." in hub.responses[0]
        hit = await hub.database.read(lambda connection: connection.scalar(select(HITS.c.id)))
        await hub.database.write(clear_signed, parts.vault, bank_id, hit.hex(), unix_ms())
        assert await hub.process_messages() == ["CNCL", "RJCT DS02"]


async def test_erasing_a_party_deletes_the_approval_with_its_message(net, gateway_dir):
    async with run_gateway(gateway_dir) as hub:
        treasurer = Treasurer(net, hub)
        view = await send_large(treasurer, str(uuid.uuid4()))
        row = await hub.database.read(
            lambda connection: connection.execute(select(APPROVALS)).one()
        )
        assert split_subject_ids(row.people) == view.stored.message.subjects
        assert "Söhne".encode() not in row.sealed
        (kind,) = [kind for kind in KINDS if kind.name == "approvals"]
        for person in view.stored.message.subjects:
            subject, vault = DataSubject((person,), ("iban:any",)), treasurer.actions.books.keys
            assert await hub.database.read(lambda db, s=subject, v=vault: [*kind.about(db, v, s)])
        assert await hub.database.write(kind.erase, subject) == 1
        assert await treasurer.list() == ()


async def test_payment_above_the_networks_limit_is_rejected_without_an_approval(net, gateway_dir):
    message = build_message(str(uuid.uuid4()), amount="900000000000.00")
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(message) == ["RJCT AM02"]
        assert await Treasurer(net, hub).read_events() == ()


async def test_instant_payment_above_the_signing_limit_never_awaits_approval(net, gateway_dir):
    async with run_gateway(gateway_dir, instant=True) as hub:
        message = build_instant(str(uuid.uuid4()), unix_ms(), "2.01")
        assert await hub.answers(message) == ["RJCT AM14"]
        assert await Treasurer(net, hub).read_events() == ()
