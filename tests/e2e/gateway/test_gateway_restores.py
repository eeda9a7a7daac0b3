"""Kills a gateway at each step of processing an order, and restores its store to each earlier step.

The order keeps a single final status. Money moves once if that status is ACSC, and never otherwise.
"""

import asyncio
import re
import shutil
import uuid
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.iso20022.status_writer import parse_status
from tallystick.network.proofs.id_statements import IdUse
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.iso.inquiries import responder
from tallystick.services.iso.messages.message_ids import derive_legacy_key, derive_message_key
from tallystick.services.iso.messages.payment_status import (
    PENDING,
    Verdict,
    gateway_rejection_status,
)
from tallystick.services.iso.payment import books_progress
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.routing import DirectoryRouter
from tallystick.services.iso.status.lookups import Unavailable, Unused
from tallystick.services.iso.store import message_store
from tallystick.wallet.client import Wallet
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.submission.used_ids import UsedBefore, UsedIds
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
    execute_sql,
    fetch_payee_balance,
    pay_directly,
    run_gateway,
)
from tests.unit.network.iso20022.samples import account_xml, agent_xml

RECALL, STATUS_REQUEST = "camt.056.001.08", "pacs.028.001.03"


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayNetwork]:
    with run_gateway_network(tmp_path_factory.mktemp("restores") / "network") as network:
        network.fund(network.settlement("bank-a"), "1000.00", "EUR")
        yield network


@pytest.fixture
def gateway_dir(net: GatewayNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(LocalSigner, "from_keystore", cache(LocalSigner.from_keystore))
    return net.copy_gateway(tmp_path / "gateway")


def patch_router(patch: pytest.MonkeyPatch, verdict: Verdict) -> None:
    async def fixed_routes(_, messages):
        return [verdict] * len(messages)

    patch.setattr(DirectoryRouter, "resolve_routes", fixed_routes)


async def pay_order(
    hub: GatewayDriver, uetr: str, patch: pytest.MonkeyPatch, said: list[str]
) -> None:
    said += await hub.answers(build_message(uetr))


async def reject_order(
    hub: GatewayDriver, uetr: str, patch: pytest.MonkeyPatch, said: list[str]
) -> None:
    """Reject the order for an unknown payee during this run only, so that a later run could pay
    it.
    """
    patch_router(patch, gateway_rejection_status("RC04", "The payee is unknown."))
    said += await hub.answers(build_message(uetr))


async def recall_order(
    hub: GatewayDriver, uetr: str, patch: pytest.MonkeyPatch, statuses: list[str]
) -> None:
    patch_router(patch, Verdict(PENDING, None, "The payee's bank is down."))
    statuses += await hub.answers(build_message(uetr))
    statuses += await hub.answers(build_message(uetr, RECALL))


async def resend_order(hub: GatewayDriver, uetr: str) -> list[str]:
    return [
        *await hub.process_messages(),
        *await hub.answers(build_message(uetr)),
        *await hub.process_messages(),
    ]


async def recall_then_resend(hub: GatewayDriver, uetr: str) -> list[str]:
    return [*await hub.answers(build_message(uetr, RECALL)), *await resend_order(hub, uetr)]


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("before", "after", "undisturbed"),
    [
        (pay_order, resend_order, "ACSC"),
        (pay_order, recall_then_resend, "ACSC"),
        (reject_order, resend_order, "RJCT RC04"),
        (recall_order, resend_order, "CNCL"),
    ],
)
async def test_final_status_survives_any_crash_and_restore(
    net, gateway_dir, monkeypatch, before, after, undisturbed
):
    empty_backup = back_up_store(gateway_dir)
    for steps in count():
        for backup_index in count():
            restore_store(empty_backup)
            uetr, balance, statuses = str(uuid.uuid4()), await fetch_payee_balance(net), []
            async with run_gateway(gateway_dir) as hub:
                with monkeypatch.context() as patch, suppress(Killed):
                    gateway_run = CrashingGatewayRun(hub, gateway_dir, steps, patch)
                    await before(hub, uetr, patch, statuses)
            assert gateway_run.steps_left < 0 or undisturbed in statuses
            restore_store(gateway_run.backups[backup_index])  # the last backup is a plain restart
            async with run_gateway(gateway_dir) as hub, net.gateway_wallet("bank-a") as bank:
                statuses += await after(hub, uetr)
                await bank.submit_many(gateway_run.in_flight)
                statuses += await hub.answers(build_message(uetr, STATUS_REQUEST))
            case = steps, backup_index, statuses
            (final_status,) = {status for status in statuses if status[:4] in ("ACSC", "RJCT")} or {
                None
            }
            assert final_status is not None, case
            assert await fetch_payee_balance(net) - balance == (
                100 if final_status == "ACSC" else 0
            ), case
            assert not (final_status == "ACSC" and "CNCL" in statuses), case
            if backup_index == len(gateway_run.backups) - 1:
                break
        if gateway_run.steps_left >= 0:
            break
    assert steps >= 4, "the test no longer intercepts the gateway's steps"


async def test_restored_store_reports_status_from_ledger(net, gateway_dir, monkeypatch):
    empty_backup = back_up_store(gateway_dir)
    settled_uetr, rejected_uetr, cancelled_uetr, unused_uetr = (str(uuid.uuid4()) for _ in range(4))
    async with run_gateway(gateway_dir) as hub:
        for scenario, uetr in (
            (pay_order, settled_uetr),
            (reject_order, rejected_uetr),
            (recall_order, cancelled_uetr),
        ):
            with monkeypatch.context() as patch:
                await scenario(hub, uetr, patch, [])
    for uetr, status, resolution in (
        (settled_uetr, "ACSC", "PDCR"),
        (rejected_uetr, "RJCT RC04", "CNCL"),
        (cancelled_uetr, "RJCT DS02", "CNCL"),
        (unused_uetr, "PDNG", "RJCR NOOR"),
    ):
        restore_store(empty_backup)
        async with run_gateway(gateway_dir) as hub:
            assert await hub.answers(build_message(uetr, STATUS_REQUEST)) == [status]
            assert await hub.answers(build_message(uetr, RECALL)) == [resolution]
            report = await hub.gateway.worker._parts.inquiries.build_status_report(uetr, None)
            assert report is None if uetr == unused_uetr else f">{status[:4]}<".encode() in report


async def collect_statuses(hub: GatewayDriver, uetr: str) -> set[str]:
    """Return what a resent request, a resent file and a status request report for a payment."""
    responses = hub.gateway.worker._parts.answers
    result = await hub.gateway.inbox._intake.ingest_request(build_message(uetr).encode())
    (content,) = await responses.read_contents(result.repeated)
    await responses.republish(result.repeated)
    statuses = await hub.answers(
        build_message(uetr, STATUS_REQUEST).replace("M-1", uuid.uuid4().hex)
    )
    assert len(statuses) == 2
    assert all(uetr in text for text in (content.decode(), *hub.responses))
    return {parse_status(content).status, *(status[:4] for status in statuses)}


@pytest.mark.parametrize(
    ("stored", "is_foreign", "is_paid", "status", "recall"),
    [
        (Verdict("ACSC"), False, False, "PDNG", "RJCR NARR"),
        (Verdict("ACSC"), True, True, "ACSC", "PDCR"),
        (Verdict("RJCT", "AM04"), False, True, "ACSC", "PDCR"),
        (Verdict("RJCT", "AM04"), False, False, "RJCT", "CNCL"),
    ],
)
async def test_stored_status_is_repeated_only_if_the_ledger_confirms_it(
    net, gateway_dir, stored, is_foreign, is_paid, status, recall
):
    other_dir = shutil.copytree(gateway_dir, gateway_dir.with_name("other"))
    uetr = str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub:
        result = await hub.gateway.inbox._intake.ingest_request(build_message(uetr).encode())
        ((row, message),) = result.messages
        if is_foreign:
            (message,) = iter_messages([build_message(str(uuid.uuid4())).encode()])
        await hub.gateway.worker._parts.answers.send_final_statuses([(row, message, stored)])
        await hub.process_messages()
    if is_paid:
        async with run_gateway(other_dir) as hub:
            assert await hub.answers(build_message(uetr)) == ["ACSC"]
    async with run_gateway(gateway_dir) as hub:
        assert await collect_statuses(hub, uetr) == {status}
        used = await hub.gateway.worker._parts.inquiries.ledger.before.look_up([row.key])
        assert (used[row.key] == Unused()) == (status == "PDNG")
        assert await hub.answers(build_message(uetr, RECALL)) == [recall]


async def test_status_survives_corrupt_records_but_not_an_unreachable_ledger(
    gateway_dir, monkeypatch
):
    async def report_unreachable(_, ids, account=None):
        return dict.fromkeys(ids, Unavailable("No node responds."))

    uetr = str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(build_message(uetr)) == ["ACSC"]
    async with run_gateway(gateway_dir) as hub:
        with monkeypatch.context() as patch:
            patch.setattr(DuplicateCheck, "look_up", report_unreachable)
            assert await collect_statuses(hub, uetr) == {"PDNG"}
        assert await collect_statuses(hub, uetr) == {"ACSC"}
        execute_sql(gateway_dir, f"UPDATE iso_answers SET sealed = x'{'01' * 64}'")
        assert await collect_statuses(hub, uetr) == {"ACSC"}
        execute_sql(gateway_dir, f"UPDATE iso_messages SET sealed = x'{'01' * 64}'")
        assert await hub.answers(build_message(uetr, STATUS_REQUEST)) == ["ACSC"]


async def test_id_that_only_the_validators_remember_is_not_paid_again(gateway_dir, monkeypatch):
    empty_backup, uetr = back_up_store(gateway_dir), str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(build_message(uetr)) == ["ACSC"]
    error = UsedBefore("The block is pruned.")
    error.use = IdUse(1, 0, 0, Status.SETTLED)
    monkeypatch.setattr(UsedIds, "outcome_ever", AsyncMock(side_effect=error))
    monkeypatch.delattr(Wallet, "submit_many")
    async with run_gateway(gateway_dir) as hub:
        assert await collect_statuses(hub, uetr) == {"ACSC"}
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        messages = (
            build_message(uetr),
            *(build_message(uetr, name) for name in (STATUS_REQUEST, RECALL)),
        )
        assert await hub.answers(*messages) == ["PDCR", "PDNG", "PDNG"]
        assert "ACSC" in await hub.resolve(uetr, is_paid=True)


async def test_recall_of_a_payment_in_a_gap_stays_pending(net, gateway_dir, monkeypatch):
    await pay_directly(net, uetr := str(uuid.uuid4()))
    monkeypatch.setattr(responder, "describe_gap", lambda *_: "Blocks are missing.")
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(build_message(uetr, RECALL)) == ["PDCR"]
        assert "Blocks are missing." in hub.responses[0]


async def test_return_is_not_rejected_while_restored_books_lack_its_payment(
    net, gateway_dir, monkeypatch
):
    monkeypatch.setattr(books_progress, "WAIT_S", 0.2)
    await pay_directly(net, str(uuid.uuid4()))  # a block that the store lacks
    execute_sql(gateway_dir, f"UPDATE blocks_1 SET time_ms = {unix_ms()}")
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(build_message(str(uuid.uuid4()), "pacs.004.001.09")) == ["PDNG"]


async def test_payments_of_former_accounts_are_recognized_after_any_restore(net, gateway_dir):
    accounts = [net.settlement("bank-a")]
    accounts += [await net.open_gateway_account("100.00") for _ in range(2)]
    backups, balance = [back_up_store(gateway_dir)], await fetch_payee_balance(net)
    payments = [build_message(str(uuid.uuid4())) for _ in accounts]
    rejected = build_message(str(uuid.uuid4()), amount="500.00")
    for account, payment in zip(accounts, payments, strict=True):
        async with run_gateway(gateway_dir, account=account.hex()) as hub:
            await hub.take(payment)
            backups.append(back_up_store(gateway_dir))
            assert await hub.process_messages() == ["ACSC"]
            if account == accounts[1]:
                assert await hub.answers(rejected) == ["RJCT AM04"]
    await asyncio.to_thread(net.fund, accounts[-1], "500.00", "EUR")
    for backup in backups[:2]:  # neither knows the second account
        restore_store(backup)
        async with run_gateway(gateway_dir, account=accounts[-1].hex()) as hub:
            assert await hub.answers(*payments, rejected) == ["ACSC"] * 3 + ["RJCT AM04"]
    assert await fetch_payee_balance(net) == balance + 3_00


async def test_reused_uetr_is_rejected_only_after_original_is_final(gateway_dir, monkeypatch):
    empty_backup, uetr = back_up_store(gateway_dir), str(uuid.uuid4())
    second = build_message(uetr, amount="2.00")
    async with run_gateway(gateway_dir) as hub:
        with monkeypatch.context() as patch:
            patch_router(patch, Verdict(PENDING))
            assert await hub.answers(build_message(uetr), second) == ["PDNG", "PDNG"]
        assert await hub.process_messages() == ["ACSC", "AM05"]
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(second) == ["AM05"]


async def test_restored_store_of_an_earlier_release_needs_the_upgrade_confirmation(gateway_dir):
    """A restore migrates such a backup, and leaves the confirmation due."""
    execute_sql(gateway_dir, "INSERT INTO upgrade_confirmations VALUES ('0.7', NULL)")
    restored = back_up_store(gateway_dir)
    with pytest.raises(OperationalError, match="the upgrade is not confirmed"):
        async with run_gateway(gateway_dir):
            pass
    assert back_up_store(gateway_dir) == restored
    execute_sql(gateway_dir, "UPDATE upgrade_confirmations SET confirmed_ms = 1")
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(build_message(str(uuid.uuid4()))) == ["ACSC"]


async def test_recall_stops_cover_payment(gateway_dir):
    uetr = str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(build_message(uetr).replace("INDA", "COVE")) == ["AG03"]
        assert await hub.answers(build_message(uetr, RECALL)) == ["CNCL"]
        assert await hub.answers(build_message(uetr, "pacs.009.001.08")) == ["RJCT DS02"]
        assert await hub.database.read(message_store.read_backlog) == (0, None)


async def test_rejected_order_consumes_id_and_moves_no_money(net, gateway_dir):
    uetr = str(uuid.uuid4())
    async with run_gateway(gateway_dir) as hub, net.gateway_wallet("bank-a") as bank:
        balance = (await bank.balance(confirmed=True)).minor
        assert await hub.answers(build_message(uetr).replace("BANKFRPP", "NEWBFRPP")) == [
            "RJCT RC04"
        ]
        id_ = derive_payment_id("pacs.008", uetr)
        assert not await bank.pay(net.settlement("bank-b"), "1.00", "EUR", id=id_)
        assert (await bank.balance(confirmed=True)).minor == balance


async def test_order_paid_under_legacy_id_is_not_paid_again(net, gateway_dir):
    file = build_message("", "pain.001.001.09").replace("M-1", uuid.uuid4().hex)
    file = file.replace("<Cdtr>", agent_xml("CdtrAgt", "BANKFRPP") + "<Cdtr>")
    orders = [part for part in iter_messages([file.encode()]) if part.order]
    async with run_gateway(gateway_dir) as hub, net.gateway_wallet("bank-a") as bank:
        for order in orders:
            amount = bank.terms.text(order.content.batches[0].orders[0].amount.minor, "EUR")
            assert await bank.pay(
                net.settlement("bank-b"), amount, "EUR", id=derive_legacy_key(order)
            )
        balance = await fetch_payee_balance(net)
        assert await hub.answers(file) == ["PDNG"] * 2
        for order in orders:
            assert await hub.resolve(derive_message_key(order).hex(), is_paid=True) == ["ACSC"]
        assert await fetch_payee_balance(net) == balance


@pytest.mark.parametrize("amounts", [("1.00", "2.00", "4.00"), ("4.00", "1.00", "2.00"), ("1.00",)])
async def test_reused_msgid_is_rejected_after_restore(net, gateway_dir, amounts):
    empty_backup, id_, balance = (
        back_up_store(gateway_dir),
        uuid.uuid4().hex,
        await fetch_payee_balance(net),
    )
    first, second = build_customer_file(id_, "1.00", "2.00"), build_customer_file(id_, *amounts)
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(first) == ["ACSC"] * 2
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        assert (
            await hub.gateway.inbox._intake.ingest_file([second.encode()])
        ).rejection.reason == "DU01"
        redated_file = re.sub("<CreDtTm>[^<]*", "<CreDtTm>2026-01-02T03:04:05Z", first)
        assert await hub.answers(redated_file) == ["ACSC"] * 2
    assert await fetch_payee_balance(net) == balance + 3_00


async def test_corrected_file_pays_only_the_correction_also_after_restore(net, gateway_dir):
    empty_backup, balance = back_up_store(gateway_dir), await fetch_payee_balance(net)
    first, corrected, repeated = (
        build_customer_file(uuid.uuid4().hex, "9.00", "5.00") for _ in range(3)
    )
    head, _, tail = first.rpartition("BANKFRPP")
    first = f"{head}UNKNFRPP{tail}"
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(first) == ["ACSC", "RJCT RC04"]
        assert await hub.answers(corrected) == ["ACSC", "RJCT DU03"]
        assert "needs its own EndToEndId" in "".join(hub.responses)
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(first) == ["ACSC", "RJCT RC04"]
        assert await hub.answers(corrected) == ["ACSC", "RJCT DU03"]
        assert await hub.answers(repeated) == ["RJCT DU03"] * 2
    assert await fetch_payee_balance(net) == balance + 14_00


async def test_reused_msgid_accepted_during_outage_pays_nothing(net, gateway_dir, monkeypatch):
    async def report_unreachable(_, ids, account=None):
        return dict.fromkeys(ids, Unavailable("No node responds."))

    empty_backup, id_, balance = (
        back_up_store(gateway_dir),
        uuid.uuid4().hex,
        await fetch_payee_balance(net),
    )
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(build_customer_file(id_, "1.00")) == ["ACSC"]
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        with monkeypatch.context() as patch:
            patch.setattr(DuplicateCheck, "look_up", report_unreachable)
            assert await hub.answers(build_customer_file(id_, "4.00", "1.00")) == ["PDNG"] * 2
        assert await hub.process_messages() == ["AM05"] * 2
    assert await fetch_payee_balance(net) == balance + 1_00


def add_uetr(file: str, position: int, uetr: str) -> str:
    """Give a UETR to the order at a 0-based position."""
    end = list(re.finditer("</EndToEndId>", file))[position].end()
    return f"{file[:end]}<UETR>{uetr}</UETR>{file[end:]}"


def build_swapped_accounts(id_: str) -> tuple[str, str]:
    file = build_customer_file(id_, "1.00")
    (batch,) = re.findall("<PmtInf>.*</PmtInf>", file, re.DOTALL)
    other_batch = batch.replace(
        account_xml("DbtrAcct"), account_xml("DbtrAcct", "DE02120300000000202051")
    )
    file = file.replace("<NbOfTxs>1<", "<NbOfTxs>2<", 1)
    return file.replace(batch, batch + other_batch), file.replace(batch, other_batch + batch)


def build_swapped_uetr(id_: str) -> tuple[str, str]:
    file, uetr = build_customer_file(id_, "1.00", "1.00"), str(uuid.uuid4())
    return add_uetr(file, 0, uetr), add_uetr(file, 1, uetr)


def build_added_uetrs(id_: str) -> tuple[str, str]:
    file = build_customer_file(id_, "1.00", "1.00")
    return file, add_uetr(add_uetr(file, 0, str(uuid.uuid4())), 1, str(uuid.uuid4()))


def build_removed_uetrs(id_: str) -> tuple[str, str]:
    return build_added_uetrs(id_)[::-1]


@pytest.mark.long(after=1)
@pytest.mark.parametrize("is_checked_on_intake", [True, False])
@pytest.mark.parametrize(
    "files", [build_swapped_accounts, build_swapped_uetr, build_added_uetrs, build_removed_uetrs]
)
async def test_file_with_changed_payment_ids_pays_nothing_after_restore(
    net, gateway_dir, monkeypatch, files, is_checked_on_intake
):
    empty_backup, balance = back_up_store(gateway_dir), await fetch_payee_balance(net)
    first, second = files(uuid.uuid4().hex)
    async with run_gateway(gateway_dir) as hub:
        assert await hub.answers(first) == ["ACSC"] * 2
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        intake = hub.gateway.inbox._intake
        if not is_checked_on_intake:  # as when the nodes are unreachable
            monkeypatch.setattr(intake._duplicates, "_find_reused_id", None)
        intake_result = await intake.ingest_file([second.encode()])
        statuses = await hub.process_messages()
    assert await fetch_payee_balance(net) == balance + 2_00
    assert intake_result.rejection.reason == "DU01" if is_checked_on_intake else "AM05" in statuses


COVER = "pacs.009.001.08"


def build_covered_payment(uetr):
    return build_message(uetr).replace("INDA", "COVE")


def build_recall(uetr, name="pacs.008.001.08"):
    return build_message(uetr, RECALL).replace("pacs.008.001.08<", f"{name}<")


def has_cancellation(statuses):
    return any("CNCL" in status for status in statuses)


async def test_recall_stops_cover_payment_of_unanswered_message(net, gateway_dir):
    uetr, balance_before = str(uuid.uuid4()), await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as hub:
        assert has_cancellation(await hub.answers(build_covered_payment(uetr), build_recall(uetr)))
        await hub.answers(build_message(uetr, COVER))
    assert await fetch_payee_balance(net) == balance_before


async def test_recall_does_not_cancel_settled_cover(net, gateway_dir):
    uetr, balance_before = str(uuid.uuid4()), await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as hub:
        await hub.answers(build_message(uetr, COVER))
        assert not has_cancellation(
            await hub.answers(build_covered_payment(uetr), build_recall(uetr))
        )
    assert await fetch_payee_balance(net) > balance_before


async def test_failed_lookup_after_restore_does_not_cancel_settled_cover(
    net, gateway_dir, monkeypatch
):
    empty_backup, uetr, balance_before = (
        back_up_store(gateway_dir),
        str(uuid.uuid4()),
        await fetch_payee_balance(net),
    )
    async with run_gateway(gateway_dir) as hub:
        await hub.answers(build_covered_payment(uetr), build_message(uetr, COVER))
    restore_store(empty_backup)
    original_lookup, failures = (
        DuplicateCheck.look_up,
        [Unavailable("No node responds.")],
    )

    async def fail_once(self, ids, *args):
        if ids and failures:
            return dict.fromkeys(ids, failures.pop())
        return await original_lookup(self, ids, *args)

    async with run_gateway(gateway_dir) as hub:
        monkeypatch.setattr(DuplicateCheck, "look_up", fail_once)
        statuses = await hub.answers(build_recall(uetr)) + await hub.process_messages()
    assert not failures
    assert not has_cancellation(statuses)
    assert await fetch_payee_balance(net) > balance_before


@pytest.mark.parametrize(
    ("known", "lost"), [("pacs.008.001.08", COVER), (COVER, "pacs.008.001.08")]
)
async def test_recall_stops_payment_lost_in_restore(net, gateway_dir, monkeypatch, known, lost):
    empty_backup, uetr, balance_before = (
        back_up_store(gateway_dir),
        str(uuid.uuid4()),
        await fetch_payee_balance(net),
    )
    async with run_gateway(gateway_dir) as hub:
        with monkeypatch.context() as patch:
            patch_router(patch, gateway_rejection_status("RC04", "Unknown bank."))
            await hub.answers(build_message(uetr, known))
        with monkeypatch.context() as patch:
            patch_router(patch, Verdict(PENDING))
            await hub.answers(build_message(uetr, lost))
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        assert has_cancellation(await hub.answers(build_recall(uetr, lost)))
        await hub.answers(build_message(uetr, lost))
    assert await fetch_payee_balance(net) == balance_before


async def test_reordered_identical_orders_are_not_paid_again_after_restore(
    net, gateway_dir, monkeypatch
):
    empty_backup, balance_before = back_up_store(gateway_dir), await fetch_payee_balance(net)
    file = build_customer_file(uuid.uuid4().hex, "1.00", "1.00")
    order = re.findall("<CdtTrfTxInf>.*?</CdtTrfTxInf>", file, re.DOTALL)[0]
    alice, bob = (re.sub("<EndToEndId>[^<]*", f"<EndToEndId>{n}", order) for n in ("ALICE", "BOB"))
    original_routes = DirectoryRouter.resolve_routes

    async def keep_bob_pending(self, messages):
        pairs = zip(messages, await original_routes(self, messages), strict=True)
        return [
            Verdict(PENDING) if b">BOB<" in order_message.canonical else route
            for order_message, route in pairs
        ]

    async with run_gateway(gateway_dir) as hub:
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryRouter, "resolve_routes", keep_bob_pending)
            await hub.answers(file.replace(order + order, alice + bob))
    assert await fetch_payee_balance(net) - balance_before == 100
    restore_store(empty_backup)
    async with run_gateway(gateway_dir) as hub:
        reordered = file.replace(order + order, bob + alice)
        assert (
            await hub.gateway.inbox._intake.ingest_file([reordered.encode()])
        ).rejection.reason == "DU01"
        await hub.process_messages()
    assert await fetch_payee_balance(net) - balance_before == 100
