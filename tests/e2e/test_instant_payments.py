"""Instant payments between real gateways: both hubs get the ledger's outcome in every case."""

import asyncio
import json
import signal
import urllib.request
from contextlib import ExitStack, suppress
from datetime import UTC, datetime

import pytest
from typer.testing import CliRunner

from localnet.gateway import LocalGateway
from localnet.network import (
    ChildProcess,
    LocalNetwork,
    ScriptError,
    tallystick_command,
    wait_until,
)
from localnet.releases import unpack_previous_release
from tallystick.__main__ import app
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import BusinessDay, date_to_number
from tallystick.services.books.compliance.cases.customer_freezes import freeze_customer
from tallystick.services.books.compliance.screening import hits
from tallystick.services.iso.delivery import offer_sender
from tallystick.services.iso.intake.file_intake import Intake
from tallystick.services.iso.messages import instant_terms
from tallystick.services.iso.messages.customer_limits import CustomerLimit
from tallystick.services.iso.messages.message_ids import get_uetr
from tallystick.services.iso.payment.payment_submission import PaymentSubmitter
from tallystick.services.iso.store.message_store import find_messages
from tallystick.services.personal_data.identifiers import iban_identifier
from tallystick.testing import free_base_port, running_network
from tests.books.receiving_bank import _new_iban
from tests.e2e.gateway import build_message, fetch_payee_balance
from tests.e2e.gateway_crashes import back_up_store, restore_store
from tests.e2e.instant_banks import LEAD_MS, Bank, find_uetr, wait_for
from tests.e2e.screening_files import KEY, write_service_files
from tests.unit.network.iso20022.samples import DAY, IBAN
from tests.unit.services.iso.instant_samples import INSTANT, build_answer, summarize

DEBTOR, LISTED = "Müller &amp; Söhne", "Drovenhal Shipping"
SETTLED = "ACSC", "ACSC"


def run_command(*arguments):
    return CliRunner().invoke(app, list(map(str, arguments)))


@pytest.fixture(scope="module")
def net(tmp_path_factory):
    folder = tmp_path_factory.mktemp("instant") / "network"
    with running_network(folder, members=1, latest_level=True) as net, ExitStack() as stack:
        net.gateways = [
            LocalGateway(LocalNetwork(folder), f"bank-{name}", port=free_base_port(1))
            for name in "abc"
        ]
        for local in net.gateways:
            net.fund(net.account(local.bank), "100.00", "EUR")
            local.create_config()
            stack.callback(local.stop)
        for local in net.gateways[:2]:
            follow_ledger(local)
        for local in net.gateways[1:]:
            local.trust_gateway(net.gateways[0])
            net.gateways[0].trust_gateway(local)
        start_screening(net)
        stack.callback(lambda: net.fraud.stop(signal.SIGKILL))
        yield net


def follow_ledger(local):
    command = tallystick_command("books", "follow", "--config", str(local.books))
    local.following = ChildProcess.start("the books service", command, local.folder / "hub.log")


def start_screening(net):
    """Have bank-b screen its payments. The other banks have no fraud service."""
    write_service_files(net.folder, net.open_account("bank-b", KEY), port := free_base_port(1))
    config, rules = net.folder / "fraud.toml", net.folder / "rules.toml"
    config.write_text(config.read_text().replace("books/books", "hubs/bank-b/books"))
    rules.write_text(rules.read_text().replace("USD", "EUR") + 'wait = "2 s"\n')
    with net.blocking_wallet("bank-b") as bank:
        assert bank.apply_change(rules)
    options = "--name", "test", "--bank", "bank-b", "--config", config
    result = run_command(
        "fraud", "screening", "import", "opensanctions", net.folder / "list.csv", *options
    )
    assert result.exit_code == 0, result.output
    net.fraud_url = f"http://127.0.0.1:{port}/readyz"
    run_fraud_service(net)


def run_fraud_service(net):
    command = tallystick_command("fraud", "run", "--config", str(net.folder / "fraud.toml"))
    net.fraud = ChildProcess.start("the fraud service", command, net.folder / "fraud.log")


@pytest.fixture
def banks(net, monkeypatch):
    def is_screening():
        with suppress(OSError), urllib.request.urlopen(net.fraud_url, timeout=5) as response:
            return json.load(response)["validators"]["connected"]

    wait_until(is_screening, "the fraud service is not connected", 120)
    monkeypatch.setattr(instant_terms, "CLOCK_LEAD_MS_MAX", 4 * LEAD_MS)
    monkeypatch.setattr(offer_sender, "ROUND_S_MAX", 90)
    return list(map(Bank, net.gateways))


async def check_rows(rows):
    results = await asyncio.gather(*(row[0] for row in rows.values()))
    assert dict(zip(rows, results, strict=True)) == {name: row[1:] for name, row in rows.items()}


async def test_both_hubs_get_the_result_of_each_case(net, banks, tmp_path):
    a, b, c = banks
    limited, frozen, listed = _new_iban(), _new_iban(), _new_iban()
    limit = CustomerLimit("EUR", "0.50", action="hold", customer=limited)
    async with net.wallet("bank-a") as bank, net.wallet("central-bank") as issuer:
        rule = {
            "asset": "EUR",
            "account": bank.account.hex(),
            "measure": "amount sent",
            "per": "payment",
        }
        hold = rule | {"threshold": "20.00", "action": "hold"}
        cap = rule | {"per": "day", "threshold": "500.00", "action": "reject", "visible": True}
        assert await bank.change({"bank_rule": [hold, cap]})
        now_ms, today = unix_ms(), date_to_number(datetime.now(UTC).date())
        day = BusinessDay(today, now_ms - 7_200_000, *[now_ms - 60_000] * 2, now_ms + 3_600_000)
        assert await issuer.set_calendar(await issuer.plan_calendar("USD", [day]))
    before = await fetch_payee_balance(net)
    async with (
        a.run(answer_s=30, may_wait=True, customer_limit=(limit,)),
        b.run(hold_back_hits=True, may_wait=True),
    ):
        payer, payee = a.gateway.offers.offers, b.gateway.offers.offers
        person = payer.vault.get_or_create_person(iban_identifier(frozen))
        order = {"name": "Frozen", "author": "test", "reason": "Court order", "now_ms": now_ms}
        await payer.database.write_durably(
            freeze_customer, payer.vault, payer.bank, person, **order
        )
        _, response = await asyncio.to_thread(
            a.local.call, "POST", "/v1/iso20022", a.build(b, lead_ms=0).encode()
        )
        assert summarize(response.decode()) == "RJCT FF01"

        async def recall(text):
            paying = asyncio.create_task(a.pay(b, text, answer=""))
            await wait_for(lambda: b.heard["offers", find_uetr(text)])
            uetr = a.send(build_message(find_uetr(text), "camt.056.001.08"))
            await wait_for(lambda: "CNCL" in a.heard["out", uetr])
            b.send(build_answer(uetr))
            return await paying

        async def race(text):
            """Process the message a second time, as an instance does that takes over a claim."""
            paying, uetr = asyncio.create_task(a.pay(b, text, answer="")), find_uetr(text)
            await wait_for(lambda: b.heard["offers", uetr])
            rows = await payer.database.read(find_messages, [derive_payment_id("pacs.008", uetr)])
            b.send(build_answer(uetr))
            await a.gateway.worker._dispatch_messages(list(rows.values()))
            return await paying

        async def pay_as_listed_customer():
            result = await b.pay(a, b.build(a, "3.00", **{DEBTOR: LISTED, IBAN: listed}))
            assert await b.pay(a, b.build(a, **{IBAN: listed})) == ("RJCT MS03", None)
            return result

        accepted, refused = a.build(b, **{DAY: "2099-01-01"}), a.build(b)
        withheld = a.build(b, "2.00", **{DEBTOR: LISTED, IBAN: _new_iban()})
        await check_rows(
            {
                "accepted": (a.pay(b, accepted), *SETTLED),
                "screened": (
                    b.pay(a, b.build(a, "0.10", **{"<UETR>": "<TxId>T</TxId><UETR>"})),
                    *SETTLED,
                ),
                "raced": (race(a.build(b, "4.00")), *SETTLED),
                "future": (a.pay(b, a.build(b, lead_ms=600_000)), "RJCT DT01", None),
                "too old": (a.pay(b, a.build(b, lead_ms=-60_000)), "RJCT AB06", None),
                "unreachable": (a.pay(c, a.build(c)), "RJCT AB08", None),
                "refused": (a.pay(b, refused, "RJCT AC04"), "RJCT AC04", "RJCT AC04"),
                "silent": (a.pay(b, a.build(b), ""), "RJCT AB05", "RJCT AB05"),
                "no funds": (b.pay(a, b.build(a, "200.00")), "RJCT AM04", "RJCT AB03"),
                "customer limit": (a.pay(b, a.build(b, **{IBAN: limited})), "RJCT AM14", None),
                "frozen": (a.pay(b, a.build(b, **{IBAN: frozen})), "RJCT MS03", None),
                "ledger limit": (a.pay(b, a.build(b, "501.00")), "RJCT AM14", "RJCT AB03"),
                "AML hold": (a.pay(b, a.build(b, "21.00")), "RJCT MS03", "RJCT AB03"),
                "payer's hit": (pay_as_listed_customer(), "RJCT MS03", "RJCT AB03"),
                "payee's hit": (a.pay(b, withheld), "ACSC", "ACWP"),
                "closed": (a.pay(b, a.build(b, EUR="USD")), "RJCT TM01", "RJCT AB03"),
                "recalled": (recall(a.build(b)), "RJCT DS02", "RJCT AB03"),
            }
        )
        assert await fetch_payee_balance(net) == before + 1_00 + 4_00 + 2_00 - 10
        async with net.wallet("bank-b") as bank:
            blocks = (await bank.controls(bank.account)).restrictions
        assert sorted(block.amount_minor for block in blocks) == [2_00, 3_00]
        for hit in await payee.database.read(hits.list_uncleared_hits, payee.vault, payee.bank):
            await payee.database.write_durably(hits.clear_hit, payee.bank, hit.id.hex(), unix_ms())
        await wait_for(lambda: b.list_statuses("offers", find_uetr(withheld)) == ["ACWP", "ACSC"])
        assert await b.pay(a, b.build(a, **{IBAN: listed})) == SETTLED
        changes = {INSTANT: "", "</IntrBkSttlmDt>": "</IntrBkSttlmDt><SttlmPrty>URGT</SttlmPrty>"}
        urgent = b.send(b.build(a, "200.00", **changes))
        await wait_for(lambda: b.heard["out", urgent])
        assert await b.wait_for_status("out", b.send(b.build(a))) == "RJCT AM04"
        b.send(build_message(urgent, "camt.056.001.08"))
        assert await b.wait_for_status("out", urgent) == "RJCT DS02"
    await asyncio.to_thread(check_proofs, net, tmp_path / "proof", accepted, refused)


def check_proofs(net, file, accepted, refused):
    def prove(local, text, *options):
        result = run_command(
            "iso", "prove", find_uetr(text), "-o", file, "--config", local.config, *options
        )
        if result.exit_code:
            return None
        result = run_command("receipt", "verify", file, "--genesis", net.genesis_file)
        assert result.exit_code == 0, result.output
        return (
            Status(receipt_from_bytes(file.read_bytes()).outcome.status).name.lower()
            if options
            else "settled"
        )

    payer, payee, _ = net.gateways
    assert [prove(payer, accepted), prove(payee, accepted), prove(payer, refused)] == [
        "settled",
        "settled",
        None,
    ]
    assert [prove(payer, text, "--rejection") for text in (refused, accepted)] == ["rejected", None]


async def test_large_file_delays_no_instant_payment(banks, monkeypatch):
    """The file is read to its end only after the instant payments are final."""
    a, b, _ = banks
    reading, may_end = [], asyncio.Event()
    store_messages = Intake._store_messages

    async def read_slowly(intake, *arguments):
        reading.append(intake)
        await may_end.wait()
        return await store_messages(intake, *arguments)

    monkeypatch.setattr(Intake, "_store_messages", read_slowly)
    async with a.run(answer_s=30), b.run(hold_back_hits=True):
        files = {x: x.send(x.build(y, **{INSTANT: ""}) + " " * 40_000) for x, y in ((a, b), (b, a))}
        await wait_for(lambda: len(reading) == 2)
        assert await a.pay(b, a.build(b, lead_ms=3 * LEAD_MS)) == SETTLED
        _, response = await asyncio.to_thread(
            a.local.call, "POST", "/v1/iso20022", a.build(b).encode()
        )
        assert summarize(response.decode()) == "ACSC"
        may_end.set()
        assert [await bank.wait_for_status("out", files[bank]) for bank in files] == ["ACSC"] * 2


async def test_crash_and_restore_at_each_step_change_no_answer(net, banks, monkeypatch):
    a, b, _ = banks
    before, empty = await fetch_payee_balance(net), back_up_store(a.local.folder)
    submit, stuck = PaymentSubmitter.submit, set()

    async def submit_and_freeze(submitter, payments, report, new=()):
        sent = [item for item in payments if get_uetr(item[1]) == find_uetr(texts["submitted"])]
        await submit(submitter, sent, lambda _: None)
        stuck.update(row.key for row, _ in payments)
        await asyncio.sleep(3_600 * bool(payments))

    async with b.run(hold_back_hits=True):
        with monkeypatch.context() as patch:
            patch.setattr(PaymentSubmitter, "submit", submit_and_freeze)
            async with a.run():
                texts = {
                    step: a.build(b, lead_ms=4 * LEAD_MS)
                    for step in ("offered", "signed", "submitted")
                }
                offered, *_ = uetrs = list(map(a.send, texts.values()))
                b.answers[offered] = ""
                await wait_for(lambda: len(stuck) == 2 and b.heard["offers", offered])
        crashed = back_up_store(a.local.folder)
        b.send(build_answer(offered))
        for backup in (None, crashed, empty):
            if backup:
                a.local.following.stop(signal.SIGKILL)
                restore_store(backup)
                follow_ledger(a.local)
            a.heard.clear()
            async with a.run():
                results = await asyncio.gather(*(a.pay(b, text) for text in texts.values()))
                assert results == [SETTLED] * 3
            monkeypatch.setattr(instant_terms, "ANSWER_MARGIN_MS", 600_000)  # now they are too old
    assert [b.heard["offers", uetr] for uetr in uetrs] == [["offer", "ACSC"]] * 3
    assert await fetch_payee_balance(net) == before + 3_00


async def test_nothing_is_rejected_without_a_quorum(net, banks):
    a, b, _ = banks
    (node,) = net.running
    async with a.run(open_after_s=1), b.run(hold_back_hits=True):
        text, deadline_ms = a.build(b), unix_ms() + LEAD_MS + 8_000
        paying, uetr = asyncio.create_task(a.pay(b, text, answer="")), find_uetr(text)
        await wait_for(lambda: b.heard["offers", uetr])
        await asyncio.to_thread(net.stop_node, node)
        try:
            b.send(build_answer(uetr))
            old = a.send(a.build(b, lead_ms=-60_000))
            await wait_for(
                lambda: (
                    a.heard["out", uetr] and a.heard["out", old] and unix_ms() > deadline_ms + 1_000
                )
            )
            assert a.heard["out", uetr] == a.heard["out", old] == ["PDNG"]
            assert b.heard["offers", uetr] == ["offer"]
        finally:
            await asyncio.to_thread(net.start_node, node)
        assert await paying == ("RJCT AB03", "RJCT AB03")
        assert await a.wait_for_status("out", old) == "RJCT AB06"


async def test_missing_screening_rejects_in_both_directions(net, banks):
    a, b, _ = banks
    before = await fetch_payee_balance(net)
    async with a.run(), b.run(hold_back_hits=True):
        net.fraud.stop(signal.SIGKILL)
        try:
            text = b.build(a)
            incoming, outgoing = await asyncio.gather(a.pay(b, a.build(b)), b.pay(a, text))
            assert incoming == ("RJCT AB05", "RJCT AB03")
            assert outgoing == ("RJCT AB03", "RJCT AB03")
            # The marker took the id while the node still held the payment for its assessment.
            async with net.wallet("bank-b") as bank:
                id_ = derive_payment_id("pacs.008", find_uetr(text))
                assert (
                    await bank.fetch_outcome(bank.account, id_)
                ).reason is RejectReason.SAME_ACCOUNT
        finally:
            run_fraud_service(net)
    assert await fetch_payee_balance(net) == before


@pytest.fixture
def old_gateway(net, tmp_path):
    try:
        python = unpack_previous_release(tmp_path, "38c6d2d", "0.4.0")
    except ScriptError as error:
        pytest.skip(str(error))
    local = net.gateways[2]
    follow_ledger(local)
    command = [
        python,
        "-P",
        "-m",
        "tallystick",
        "iso",
        "run",
        "--config",
        str(local.config),
        "--json",
    ]
    local.process = ChildProcess.start(
        "the gateway", command, local.folder / "hub.log", announces=True
    )
    local.process.wait_for_announcement()
    yield
    local.stop()


async def test_previous_release_refuses_offers_and_pays_as_before(banks, old_gateway):
    a, _, c = banks
    async with a.run():
        assert await a.pay(c, a.build(c, lead_ms=3 * LEAD_MS)) == ("RJCT CNOR", None)
        uetr = c.send(c.build(a, lead_ms=-60_000))
        await wait_for(
            lambda: c.read_folders() or (c.list_statuses("out", uetr) and a.heard["received", uetr])
        )
        assert (c.list_statuses("out", uetr), a.heard["offers", uetr]) == (["ACSC"], [])
