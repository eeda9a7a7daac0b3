"""A credit with a UETR and no fitting message is unapplied, and blocked until it is screened."""

import re
import uuid
from types import SimpleNamespace

import pytest
from sqlalchemy import delete, update

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.compliance.cases.unlisted_hits import hold_credit
from tallystick.services.compliance.screening.credit_legs import (
    NO_MESSAGE,
    build_credits,
    derive_hit_id,
    read_credit_legs,
)
from tallystick.services.compliance.screening.requests import (
    delete_requests,
    inbound_message_key,
)
from tallystick.services.compliance.stops.orders import clear_hit
from tallystick.services.database.payment_messages import Delivery, MessageKey
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.screening import BLOCKED, HITS, STOPPED
from tallystick.services.fraud.screening.missing_messages import MissingMessages
from tallystick.services.iso.delivery.lost_messages import LostMessages
from tallystick.services.iso.payment.returns import NO_MESSAGE_ID, may_omit_message
from tallystick.services.iso.payment.routing import DirectoryRouter
from tallystick.services.iso.reports.message_progress import read_message_progress
from tallystick.services.iso.store import interbank_store
from tests.books.dialects import DATABASES
from tests.books.ledgers import ALDER, BIRCH
from tests.books.receiving_bank import (
    AMOUNT_MINOR,
    Incoming,
    open_receiving_bank,
    route_hubs_return,
    route_return,
)
from tests.unit.network.iso20022.samples import UETR, parse_single_message, sample_document
from tests.unit.services.iso.statements import open_notifier


@pytest.fixture(scope="module", params=DATABASES)
def gateway(request, tmp_path_factory):
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_receiving_bank(tmp_path_factory.mktemp("unapplied"), url) as receiving_bank:
        receiving_bank.run(receiving_bank.search.start())
        yield receiving_bank


def pass_grace_period(gateway):
    gateway.harness.index_new_blocks()
    for _ in range(2):
        gateway.run(gateway.search.recover())
        gateway.work(2, 3_000)


def pay_without_message(gateway, uetr=None):
    uetr = uetr or str(uuid.uuid4())
    terms = gateway.birch, gateway.account, AMOUNT_MINOR
    raw = gateway.ledger.make_transfer(*terms, payment_id=derive_payment_id("pacs.008", uetr))
    gateway.scenario.seal("received", raw)
    gateway.harness.index_new_blocks()
    return Incoming(uetr, None, raw)


def is_last_credit_unapplied(gateway):
    positions = [gateway.scenario.places["received"].position]
    return bool(
        gateway.run(
            gateway.harness.books.run_query(gateway.reporter.known.find_unapplied, positions)
        )
    )


def test_credit_is_unapplied_and_blocked_until_officers_release_it(gateway, tmp_path):
    notifier, _ = gateway.run(open_notifier(gateway.reporter, tmp_path))
    gateway.run(notifier.start())
    credit = pay_without_message(gateway)
    gateway.run(notifier.step())
    (notification,) = (file.read_text() for file in tmp_path.glob("booked/*.xml"))
    assert ("Unapplied funds" in notification, "<CdtrAcct>" in notification) == (True, False)
    gateway.run(gateway.search.recover())
    gateway.work(1)
    assert (gateway.read_blocked_minor(credit.raw), route_hubs_return(gateway, credit)) == (
        0,
        "PDNG",
    )
    pass_grace_period(gateway)
    assert gateway.read_blocked_minor(credit.raw) == AMOUNT_MINOR
    assert is_last_credit_unapplied(gateway)
    path, _ = gateway.bank.find_hit(f"Payment {credit.uetr}")
    assert "its debtor was not screened" in gateway.bank.sign_in().open(path).text
    gateway.bank.decide(f"Payment {credit.uetr}", "clear_hit")
    gateway.restart()
    gateway.pass_block_deadline()
    pass_grace_period(gateway)
    assert (gateway.read_blocked_minor(credit.raw), is_last_credit_unapplied(gateway)) == (0, False)


def test_fraud_service_blocks_a_credit_while_the_gateway_is_down(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        books, clock = gateway.harness.books, lambda: gateway.ledger.now_ms
        missing = MissingMessages(gateway.bank.screening.screener, clock)

        def store_settings(*exempt):
            gateway.run(LostMessages(books, gateway.vault, None, ALDER, 20, exempt, clock).start())

        def read_blocks_after(delay_ms, *payments):
            gateway.run(missing.hold_credits())
            gateway.ledger.now_ms += delay_ms
            gateway.run(missing.hold_credits())
            gateway.bank.enforce()
            return [gateway.read_blocked_minor(payment.raw) for payment in payments]

        store_settings("birch & sons <bank>")
        assert read_blocks_after(20_000, pay_without_message(gateway)) == [0]
        store_settings()
        announced = gateway.announce("Henrike Aldous")
        gateway.scenario.seal("received", announced.raw)
        credit = pay_without_message(gateway)
        assert read_blocks_after(10_000, credit) == [0]
        recent = pay_without_message(gateway)
        assert read_blocks_after(10_000, announced, credit, recent) == [0, AMOUNT_MINOR, 0]
        assert read_blocks_after(20_000, recent) == [AMOUNT_MINOR]
        larger = gateway.announce("Henrike Aldous")
        fields = {"payment_id": larger.id, "payload_root": larger.message.root}
        larger.raw = gateway.ledger.make_transfer(gateway.birch, gateway.account, 99_00, **fields)
        gateway.scenario.seal("received", larger.raw)
        gateway.harness.index_new_blocks()
        assert read_blocks_after(20_000, larger) == [99_00]


def needs_message(gateway, message):
    router = DirectoryRouter(gateway.harness.books, gateway.vault, ALDER, lambda: 0)
    (route,) = gateway.run(router.resolve_routes([message]))
    return not may_omit_message(SimpleNamespace(message=message, route=route))


def test_hub_cannot_exempt_its_return_from_sending_a_message(gateway):
    text = sample_document("pacs.004.001.09").replace(UETR, gateway.receive("Henrike Aldous").uetr)
    message = parse_single_message(re.sub("(?<=<OrgnlMsgId>)[^<]+", NO_MESSAGE_ID, text))
    assert message.content.original.message_id == NO_MESSAGE_ID
    assert needs_message(gateway, message)


def test_officers_can_return_a_credit_without_a_message(gateway):
    credit = pay_without_message(gateway)
    name = f"Payment {credit.uetr}"
    pass_grace_period(gateway)
    gateway.bank.decide(name, "confirm_hit")
    assert gateway.decide_payment(name, "return_payment").status == 303
    gateway.work()
    returned = gateway.read_return(credit)
    assert (returned.content.amount.minor, needs_message(gateway, returned)) == (
        AMOUNT_MINOR,
        False,
    )
    assert route_return(gateway, returned) == gateway.birch.account
    assert gateway.pay_return(credit)
    gateway.work()
    assert gateway.read_payment(name)["state"] == "returned"


def pay_ahead_of_message(gateway, payment):
    gateway.run(gateway.database.write(interbank_store.delete_rows, [payment.message.key.raw]))
    key = inbound_message_key(gateway.birch.account, payment.id)
    gateway.run(gateway.database.write(delete_requests, [key]))
    gateway.scenario.seal("received", payment.raw)


@pytest.mark.parametrize("is_listed", [False, True])
def test_message_is_not_delivered_after_a_release_for_crediting_by_hand(gateway, is_listed):
    debtor = "Zandor Quellish" if is_listed else "Henrike Aldous"
    if is_listed:
        gateway.bank.import_name(debtor)
    pay_ahead_of_message(gateway, payment := gateway.announce(debtor))
    pass_grace_period(gateway)
    gateway.bank.decide(name := f"Payment {payment.uetr}", "clear_hit")
    gateway.work()
    assert "Credit it by hand" in gateway.read_payment(name)["status"]
    gateway.store_message(payment.message)
    gateway.work()
    if is_listed:
        gateway.bank.decide(debtor, "clear_hit")
        gateway.work()
    assert not gateway.is_delivered(payment)
    assert not gateway.run(
        gateway.database.write(interbank_store.lock_states, [payment.message.key])
    )
    key = MessageKey(payment.id, gateway.birch.account, BIRCH, ALDER, payment.message.root)
    progress = gateway.run(gateway.database.read(read_message_progress, ALDER, b"", [key]))
    assert progress[key].delivery is Delivery.SUPERSEDED


@pytest.mark.parametrize("has_hit", [False, True])
def test_release_for_crediting_by_hand_survives_a_restore(tmp_path, has_hit):
    def restore(connection):
        connection.execute(update(HITS).values(state="open"))
        connection.execute(update(STOPPED).values(released_ms=None, is_manual=None, due_ms=0))
        for table in () if has_hit else (HITS, BLOCKED, STOPPED, ALERTS):
            connection.execute(delete(table))

    with open_receiving_bank(tmp_path) as gateway:
        pay_ahead_of_message(gateway, payment := gateway.announce("Henrike Aldous"))
        gateway.harness.index_new_blocks()
        for _ in range(2):  # officers decide before the fraud service has blocked anything
            gateway.run(gateway.search.recover())
            gateway.ledger.now_ms += 6_000
        gateway.bank.decide(name := f"Payment {payment.uetr}", "clear_hit")
        gateway.work(4)
        assert gateway.read_payment(name)["state"] == "released"
        gateway.run(gateway.database.write(restore))
        gateway.store_message(payment.message)
        pass_grace_period(gateway)
        if not has_hit:
            gateway.bank.decide(name, "clear_hit")
            gateway.work()
        assert "unless it is already credited" in gateway.read_payment(name)["status"]
        assert not gateway.is_delivered(payment)


def test_late_message_releases_its_credit_only_if_it_is_clear(gateway):
    gateway.bank.import_name("Korvath Dulsimer")
    clean, listed = payments = (
        gateway.announce("Henrike Aldous"),
        gateway.announce("Korvath Dulsimer"),
    )
    for payment in payments:
        pay_ahead_of_message(gateway, payment)
    pass_grace_period(gateway)
    assert gateway.read_blocked_minor(clean.raw) == AMOUNT_MINOR
    for payment in payments:
        gateway.store_message(payment.message)
    pass_grace_period(gateway)
    assert (gateway.is_delivered(clean), gateway.read_blocked_minor(clean.raw)) == (True, 0)
    assert not gateway.is_delivered(listed)
    assert gateway.read_blocked_minor(listed.raw) == AMOUNT_MINOR


def hold_delivered_credit(gateway):
    def hold_late(connection):
        snapshot = gateway.harness.books.open_snapshot(connection)
        is_credit = snapshot.tables.payments.c.position == position
        legs = read_credit_legs(snapshot, ALDER, is_credit)
        (credit,) = build_credits(snapshot, ALDER, legs, gateway.ledger.now_ms)
        hold_credit(connection, gateway.vault, credit, NO_MESSAGE, "Found before the delivery.")

    payment = gateway.receive("Henrike Aldous")
    position = gateway.scenario.places["received"].position
    assert gateway.is_delivered(payment)
    gateway.run(gateway.database.write_durably(hold_late))
    gateway.work()
    assert gateway.read_blocked_minor(payment.raw) == AMOUNT_MINOR
    return payment


def check_released_normally(gateway, payment):
    stopped = gateway.read_payment(f"Payment {payment.uetr}")
    assert (stopped["state"], gateway.read_blocked_minor(payment.raw)) == ("released", 0)
    assert "by hand" not in stopped["status"]


@pytest.mark.parametrize("cleared_by", ["gateway", "officers"])
def test_hit_that_opens_during_the_delivery_is_not_released_for_crediting_by_hand(
    gateway, cleared_by
):
    payment = hold_delivered_credit(gateway)
    if cleared_by == "officers":
        gateway.bank.decide(f"Payment {payment.uetr}", "clear_hit")
        gateway.work()
    pass_grace_period(gateway)
    check_released_normally(gateway, payment)


def test_hit_that_opens_during_the_delivery_is_released_without_signatures(tmp_path, monkeypatch):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.run(gateway.search.start())
        payment = hold_delivered_credit(gateway)
        gateway.run(gateway.search.recover())
        with monkeypatch.context() as patch:  # the fraud service opens its books without the vault
            patch.setattr(gateway.harness.books, "vault", None)
            gateway.work(4)
        assert gateway.read_blocked_minor(payment.raw) == 0
        signatures = gateway.bank.screening.screener.signatures
        assert signatures._banks_with_log == {ALDER}
        gateway.run(signatures.undo_unsigned_decisions(gateway.database))
        pass_grace_period(gateway)
        check_released_normally(gateway, payment)


def test_message_that_was_delivered_for_another_credit_releases_nothing(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.run(gateway.search.start())
        ledger, other = gateway.ledger, gateway.ledger.open(BIRCH)
        ledger.seal(ledger.make_issue(other, AMOUNT_MINOR))
        delivered = gateway.receive("Henrike Aldous")
        fields = {"payment_id": delivered.id, "payload_root": delivered.message.root}
        copy = ledger.make_transfer(other, gateway.account, AMOUNT_MINOR, **fields)
        gateway.scenario.seal("received", copy)
        pass_grace_period(gateway)
        hit_id = derive_hit_id(NO_MESSAGE, gateway.scenario.digest(copy))
        gateway.run(gateway.database.write_durably(clear_hit, ALDER, hit_id.hex(), 1))
        gateway.work(4)
        assert gateway.read_blocked_minor(copy) == AMOUNT_MINOR


def test_message_covers_only_the_payment_that_it_announces(gateway):
    ledger, other = gateway.ledger, gateway.ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(other, AMOUNT_MINOR))

    def pay(incoming, payer=gateway.birch, amount_minor=AMOUNT_MINOR, **changes):
        fields = {"payment_id": incoming.id, "payload_root": incoming.message.root} | changes
        raw = ledger.make_transfer(payer, gateway.account, amount_minor, **fields)
        gateway.scenario.seal("received", raw)
        return raw

    delivered = gateway.receive("Henrike Aldous")
    payments = (
        pay(gateway.announce("Henrike Aldous"), payload_root=bytes(32)),
        pay(gateway.announce("Henrike Aldous"), payment_id=b"x" * 32),
        pay(gateway.announce("Henrike Aldous"), amount_minor=1),
        pay(delivered, other),
        delivered.raw,
        pay(delivered, payment_id=b"y" * 32, payload_root=b"a payment request".ljust(32)),
    )
    for _ in range(2):
        pass_grace_period(gateway)
    assert list(map(gateway.read_blocked_minor, payments)) == [12_50, 12_50, 1, 12_50, 0, 0]
    gateway.bank.decide(name := f"Payment {delivered.uetr}", "confirm_hit")
    assert "unique UETR" in gateway.decide_payment(name, "return_payment").text


def test_exempt_bank_needs_no_message(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        books, clock = gateway.harness.books, lambda: gateway.ledger.now_ms
        gateway.search = LostMessages(
            books, gateway.vault, None, ALDER, 5, ["birch & sons <bank>"], clock
        )
        gateway.run(gateway.search.start())
        pay_without_message(gateway)
        assert not is_last_credit_unapplied(gateway)
        pass_grace_period(gateway)
        assert gateway.bank.read_json("/v1/cases")["cases"] == []


def test_gateway_clears_its_hit_without_signatures_only_with_a_message(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        write, screener = gateway.database.write_durably, gateway.bank.screening.screener
        pay_ahead_of_message(gateway, late := gateway.announce("Henrike Aldous"))
        forged = pay_without_message(gateway)
        pass_grace_period(gateway)
        assert gateway.read_blocked_minor(late.raw) == AMOUNT_MINOR
        hit_id = derive_hit_id(NO_MESSAGE, gateway.scenario.digest(forged.raw))
        gateway.run(write(clear_hit, ALDER, hit_id.hex(), 1))
        gateway.store_message(late.message)
        gateway.run(gateway.search.recover())
        assert screener.signatures._banks_with_log == {ALDER}
        gateway.run(screener.signatures.undo_unsigned_decisions(gateway.database))
        gateway.work(4)
        assert (gateway.is_delivered(late), gateway.read_blocked_minor(late.raw)) == (True, 0)
        assert gateway.read_blocked_minor(forged.raw) == AMOUNT_MINOR
