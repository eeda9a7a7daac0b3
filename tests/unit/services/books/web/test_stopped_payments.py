"""No money of an outgoing payment with a sanctions hit returns to its payer unnoticed."""

import math
import re
from os import urandom
from types import SimpleNamespace

import pytest
from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.compliance.cases import progress
from tallystick.services.compliance.restores.reopening import reopen_decisions
from tallystick.services.compliance.stops.blocks import find_lifted_ids
from tallystick.services.compliance.stops.erasure import _erase_screening_data
from tallystick.services.compliance.stops.orders import clear_hit, confirm_hit
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.screening.administration import read_bank_status
from tallystick.services.fraud.screening.late_screening import screen_ordered_payments
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.pending_watch import PendingWatch
from tests.books.dialects import DATABASES
from tests.books.ledgers import ALDER, BIRCH
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.books.reviewers import clear_signed
from tests.unit.network.iso20022.samples import parse_single_message, sample_document
from tests.unit.services.books.web.held_credits import seize
from tests.unit.services.books.web.outgoing_hits import (
    WAIT_MS,
    assess,
    build_refund_gate,
    fund,
    lift_block,
    pass_deadline,
    prepare_payment,
    submit_hit,
)


@pytest.fixture(
    scope="module",
    params=DATABASES,
)
def gateway(request, tmp_path_factory):
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_receiving_bank(tmp_path_factory.mktemp("stopped"), url) as receiving_bank:
        yield receiving_bank


@pytest.fixture(params=DATABASES)
def level_8_gateway(request, tmp_path):
    """A bank that stores payments of level 8, until the test upgrades its ledger."""
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_receiving_bank(tmp_path, url, level=8) as receiving_bank:
        yield receiving_bank


def decide_refund(gateway, id_, is_repeat=True):
    """Return the status that the payment hub gets for a payment that the ledger has rejected."""
    gate, row = (
        build_refund_gate(gateway),
        SimpleNamespace(number=1, key=id_, is_resolved_as_paid=None),
    )
    gateway.harness.index_new_blocks()
    return gateway.run(gate.withhold([(row, None)], {1: Verdict("RJCT")}, is_repeat))[1].status


def report_rejection(gateway, raw):
    return decide_refund(gateway, decode_canonical(raw).id, is_repeat=False)


def refuse_payment(gateway, creditor):
    """Return a function that reports the status of a payment whose id a marker has used."""
    message = parse_single_message(sample_document().replace("Boulangerie Petit", creditor))
    person = gateway.vault.get_or_create_person("name:debtor")
    row = SimpleNamespace(number=1, key=urandom(32), people=person, is_resolved_as_paid=None)
    failure = [(row, message)], {1: Verdict("RJCT", is_from_marker=True)}

    def report_status():
        return gateway.run(build_refund_gate(gateway).withhold(*failure))[1].status

    assert report_status() == "PDNG"
    return report_status


def test_confirming_blocks_a_held_payments_amount_and_nothing_else(gateway, monkeypatch):
    name, ledger = "Halvard Isenkrau", gateway.ledger
    fund(gateway, 10_00)
    raw = submit_hit(gateway, name, 8_00)
    officer, case = gateway.bank.sign_in(), gateway.bank.find_hit(name)[0]
    alert = gateway.bank.find_hit(name)[1]["alerts"][0]
    review = officer.send(case, action="confirm_hit", alert=alert, text="Listed.", review="yes")
    assert "block the money in your own systems" in review.text
    gateway.bank.decide(name, "confirm_hit")
    assert "has an outstanding step" in officer.open(f"{case}/blocked").text
    page = gateway.close_case(name)
    assert "still pending on the ledger. Try again in a moment" in page.text
    assert ("data-waiting" in page.html, "waive_step" in page.html) == (True, False)
    with monkeypatch.context() as patch:
        patch.setattr(progress, "WAIT_MS_MAX", -math.inf)
        page = gateway.close_case(name)
    assert ("Waiting for the ledger" in page.text, "waive_step" in page.html) == (False, True)
    gateway.work()
    page = officer.open(case)
    assert ("data-waiting" in page.html, "Seize the money" in page.text) == (False, True)
    assert gateway.read_blocked_minor(raw) == 8_00
    outcome = officer.open(re.search(r'amount money"><a href="([^"]+)', page.html)[1]).text
    assert ("Nothing was paid" in outcome, "returned to" in outcome) == (True, False)
    gateway.scenario.seal(
        "!overdrawn paid",
        ledger.make_transfer(gateway.account, gateway.birch, 2_01),
        ledger.make_transfer(gateway.account, gateway.birch, 2_00),
    )
    assert gateway.close_case(name).status == 303


def test_recall_that_overtakes_a_payment_with_a_hit_keeps_its_case_open(gateway):
    name, account = "Corvin Ulmestrand", gateway.account
    gateway.bank.import_name(name)
    raw = prepare_payment(gateway, name, 6_00)
    fields = {"payment_id": decode_canonical(raw).id, "payload_root": b"refused:DS02".ljust(32)}
    gateway.scenario.seal("!marker", gateway.ledger.make_transfer(account, account, 1, **fields))
    assert assess(gateway, raw)
    gateway.work()
    assert report_rejection(gateway, raw) == "PDNG"
    gateway.bank.decide(name, "confirm_hit")
    assert "A reviewer can block it" in gateway.close_case(name).text


def test_unfunded_match_is_left_to_a_reviewer(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        name = "Odalric Vemmerstad"
        raw = submit_hit(gateway, name, 20_00)
        recall = gateway.scenario.make_resolve(gateway.account, raw, ResolveAction.CANCEL, 20_00)
        gateway.scenario.seal("!recalled", recall)
        gateway.bank.decide(name, "confirm_hit")
        gateway.work()
        page = gateway.close_case(name)
        assert "A reviewer can block it" in page.text
        assert ("data-waiting" in page.html, "waive_step" in page.html) == (False, True)
        fund(gateway, 20_00)
        gateway.work()
        assert gateway.read_blocked_minor(raw) == 0

        # Only the funds at a payment's end count, whatever happens before the service acts.
        funded = submit_hit(gateway, "Edvane Kurtoglin", 30_00)
        fund(gateway, 10_00)
        pass_deadline(gateway)
        leg = gateway.account, gateway.birch, "USD", 30_00
        gateway.scenario.seal("spent", gateway.scenario.make_instruction(gateway.account, leg))
        gateway.work()
        late = submit_hit(gateway, "Lorcan Theviade", 40_00)
        pass_deadline(gateway)
        fund(gateway, 200_00)
        gateway.work()
        assert list(map(gateway.read_blocked_minor, (funded, late))) == [30_00, 0]


@pytest.mark.parametrize(
    ("name", "is_queued"), [("Brisca Nolvaren", False), ("Edvane Kurtoglin", True)]
)
def test_expiry_blocks_the_amount_and_the_hub_refunds_nothing_until_the_decision(
    gateway, name, is_queued
):
    if not is_queued:
        fund(gateway, 30_00)
    raw = submit_hit(gateway, name, 30_00)
    if is_queued:
        fund(gateway, 30_00)
    pass_deadline(gateway)
    gateway.restart()
    gateway.work()
    assert (gateway.read_blocked_minor(raw), report_rejection(gateway, raw)) == (30_00, "PDNG")
    gateway.bank.decide(name, "clear_hit")
    assert report_rejection(gateway, raw) == "PDNG"
    lift_block(gateway, gateway.scenario.digest(raw))
    assert report_rejection(gateway, raw) == "RJCT"


def test_rejection_waits_for_screening_and_for_a_hit_on_a_payment_that_was_never_ordered(gateway):
    gateway.bank.import_name("Lorcan Theviade")
    reports = [refuse_payment(gateway, name) for name in ("Lorcan Theviade", "Henrike Aldous")]
    assert [report() for report in reports] == ["PDNG", "PDNG"]
    gateway.screen()
    assert [report() for report in reports] == ["PDNG", "RJCT"]


def test_second_request_for_a_failed_payments_screening_keeps_its_result(gateway):
    message, gate = parse_single_message(sample_document()), build_refund_gate(gateway)
    person = gateway.vault.get_or_create_person("name:debtor")
    row = SimpleNamespace(number=1, key=urandom(32), people=person, is_resolved_as_paid=None)
    payments, rejection = [(row, message)], Verdict("RJCT", is_from_marker=True)
    assert gateway.run(gate.withhold(payments, {1: rejection}))[1].status == "PDNG"
    gateway.screen()
    gateway.run(gateway.database.write(gate._add_requests, payments, {row.key: rejection}))
    assert gateway.run(gate.withhold(payments, {1: rejection})) == {1: rejection}


def test_expired_hold_is_refunded_only_if_it_is_validly_cleared_and_not_seized(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        name, write = "Halvard Isenkrau", gateway.database.write
        fund(gateway, 2 * AMOUNT_MINOR)
        payments = [submit_hit(gateway, name, AMOUNT_MINOR)]
        payments.append(submit_hit(gateway, "Brisca Nolvaren", AMOUNT_MINOR))
        hit_ids = [gateway.bank.find_hit(party)[1]["id"] for party in (name, "Brisca Nolvaren")]

        def clear_with_signatures(connection, *arguments):
            clear_signed(connection, gateway.vault, *arguments)

        def list_statuses(decision=None):
            for hit_id in hit_ids if decision else ():
                gateway.run(write(decision, ALDER, hit_id, gateway.ledger.now_ms))
            return [decide_refund(gateway, decode_canonical(raw).id) for raw in payments]

        pass_deadline(gateway)
        gateway.work()
        assert list_statuses() == ["PDNG", "PDNG"]
        assert list_statuses(confirm_hit) == ["BLCK", "BLCK"]
        seize(gateway, gateway.account, payments[0])
        assert list_statuses(clear_with_signatures) == ["BLCK", "PDNG"]
        assert decide_refund(gateway, gateway.receive(name).id) == "RJCT"  # another bank's hit
        for party in name, "Brisca Nolvaren":
            gateway.bank.decide(party, "confirm_hit")
        lift_block(gateway, gateway.scenario.digest(payments[1]))
        assert list_statuses(clear_hit) == ["BLCK", "PDNG"]
        assert list_statuses(clear_with_signatures) == ["BLCK", "RJCT"]


def erase_hit_beside_a_cleared_one(connection, vault, erased_id, cleared_id):
    links = connection.execute(select(BLOCKED).filter_by(hit=bytes.fromhex(erased_id))).all()
    connection.execute(
        BLOCKED.insert(), [row._asdict() | {"hit": bytes.fromhex(cleared_id)} for row in links]
    )
    clear_signed(connection, vault, ALDER, cleared_id, 1)
    person = connection.scalar(select(HITS.c.person).filter_by(id=bytes.fromhex(erased_id)))
    _erase_screening_data(connection, SimpleNamespace(ids=[person]))


@pytest.mark.parametrize("database", DATABASES)
def test_ledgers_block_outlives_its_hit_and_lifting_it_releases_one_payment(
    request, tmp_path, database
):
    url = "" if database == "sqlite" else request.getfixturevalue("server").create_database()
    with open_receiving_bank(tmp_path, url) as gateway:
        names, write = (
            ("Halvard Isenkrau", "Brisca Nolvaren", "Ysmay Corbelane"),
            gateway.database.write,
        )
        fund(gateway, 3 * AMOUNT_MINOR)
        seized, licensed, blocked = payments = [
            submit_hit(gateway, name, AMOUNT_MINOR) for name in names
        ]
        ids = [decode_canonical(raw).id for raw in payments]
        hit_ids = [gateway.bank.find_hit(name)[1]["id"] for name in names]

        def list_statuses():
            return [decide_refund(gateway, id_) for id_ in ids]

        def confirm_hits():
            for hit_id in hit_ids:
                gateway.run(write(confirm_hit, ALDER, hit_id, gateway.ledger.now_ms))
            gateway.ledger.now_ms += 1_000

        pass_deadline(gateway)
        confirm_hits()
        seize(gateway, gateway.account, seized)
        lift_block(gateway, gateway.scenario.digest(licensed))
        gateway.ledger.now_ms += 1_000
        confirm_hits()  # before the hub has got the rejection
        assert list_statuses() == ["BLCK"] * 3
        gateway.run(write(erase_hit_beside_a_cleared_one, gateway.vault, hit_ids[2], hit_ids[0]))
        assert list_statuses() == ["BLCK"] * 3
        gateway.run(write(lambda connection: connection.execute(BLOCKED.delete()).rowcount))
        assert list_statuses() == ["BLCK", "RJCT", "BLCK"]
        books = gateway.harness.books
        assert gateway.run(books.run_query(find_lifted_ids, ALDER, 0))[0] == {ids[1]}
        watch = PendingWatch(books, ALDER, gateway.account.account, lambda: None, lambda: 0)
        assert [gateway.run(watch.check()) for _ in range(2)] == [1, 0]
        lift_block(gateway, gateway.scenario.digest(blocked))
        assert (list_statuses(), gateway.run(watch.check())) == (["BLCK", "RJCT", "RJCT"], 1)
        gateway.run(write(reopen_decisions, gateway.vault, gateway.ledger.now_ms + WAIT_MS))
        assert list_statuses() == ["BLCK", "PDNG", "PDNG"]  # the books are behind the restore
        pass_deadline(gateway)
        assert list_statuses() == ["BLCK", "RJCT", "RJCT"]


def test_case_says_that_a_declined_payment_was_blocked_only_in_part(level_8_gateway):
    gateway, name = level_8_gateway, "Ysmay Corbelane"
    fund(gateway, 1_00)
    raw = submit_hit(gateway, name, 5_00, "!declined", options=0)
    gateway.ledger.upgrade_to()
    gateway.bank.decide(name, "confirm_hit")
    assert "is not blocked in full" in gateway.close_case(name).text
    fund(gateway, 4_00)
    block = {"reference": gateway.scenario.digest(raw), "asset": "USD", "amount_minor": 5_00}
    by_hand = gateway.scenario.make_restriction(
        gateway.bank.reviewer, gateway.account, RestrictionFlag.BLOCK_AMOUNT, **block
    )
    gateway.scenario.seal("blocked", by_hand)
    gateway.harness.index_new_blocks()
    assert gateway.close_case(name).status == 303


@pytest.mark.parametrize(
    ("name", "has_expired"), [("Anselm Drakovitz", False), ("Merrit Solvaine", True)]
)
def test_hold_from_an_outage_is_paused_or_blocked_afterwards(gateway, name, has_expired):
    bank, scenario, ledger = gateway.bank, gateway.scenario, gateway.ledger
    payer, payee = bank.customer(), ledger.open(BIRCH)
    bank.name(payee, name)
    bank.import_name(name)
    held = ledger.make_holdable_payment(payer, payee, 7_00, valid_for_ms=WAIT_MS)
    review = scenario.make_restriction(bank.root, payer, RestrictionFlag.REVIEW)
    scenario.seal("review held", review, held)
    if has_expired:
        pass_deadline(gateway)
    gateway.harness.index_new_blocks()
    fields = scenario.places["held"].position, 0, payer.account, payee.account, "USD", 7_00
    observed = ObservedPayment(*fields, PaymentResult.PENDING, bank=ALDER)
    gateway.run(screen_ordered_payments(bank.screening.screener, [observed]))
    gateway.work()
    pass_deadline(gateway)
    assert gateway.read_blocked_minor(held) == 7_00


def test_case_says_why_the_ledger_refused_a_freeze(gateway, monkeypatch):
    name, bank = "Caspian Murdevale", gateway.bank

    async def refuse(drafts):
        return [RejectReason.TOO_MANY_RESTRICTIONS] * len(drafts)

    def list_named_cases():
        return re.findall(r"case \d+", bank.read_remedies().get("refusals", ""))

    earlier_cases = list_named_cases()  # the tests share this bank
    bank.name(bank.customer(), name)
    bank.publish(name)
    bank.decide(name, "confirm_hit")
    monkeypatch.setattr(bank.enforcement, "_submit", refuse)
    with pytest.raises(OperationalError):
        bank.enforce()
    monkeypatch.undo()
    assert RejectReason.TOO_MANY_RESTRICTIONS.sentence in gateway.close_case(name).text
    assert re.search(r"refused [^.]*1 freeze", bank.sign_in().open("/").text)
    assert list_named_cases() == [*earlier_cases, bank.name_case(name)]
    bank.enforce()
    assert gateway.close_case(name).status == 303


def is_in_force(gateway):
    gateway.harness.index_new_blocks()
    gateway.run(gateway.bank.screening.run_until_idle())
    return gateway.run(gateway.database.read(read_bank_status, ALDER)).is_in_force


def test_list_is_in_force_only_after_attested_and_pending_payments_are_checked(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        bank, ledger = gateway.bank, gateway.ledger
        pass_deadline(gateway)
        pass_deadline(gateway)  # for the attestations of the process before the restart
        gateway.work(1)
        assert is_in_force(gateway)
        in_flight = prepare_payment(gateway, "Halvard Isenkrau", 5_00)
        assert not assess(gateway, in_flight)
        bank.import_name("Halvard Isenkrau")
        gateway.work()
        assert not is_in_force(gateway)
        gateway.scenario.seal("queued", in_flight)
        assert not is_in_force(gateway)
        bank.is_cut_off = True
        with pytest.raises(OperationalError):
            bank.enforce()
        assert not is_in_force(gateway)
        bank.is_cut_off = False
        gateway.work(2)
        assert is_in_force(gateway)
        fund(gateway, 5_00)
        ledger.seal()
        assert ledger.balance(gateway.account) == 5_00

        # A restart forgets which payments were attested, so they must expire.
        assert not assess(gateway, prepare_payment(gateway, "Henrike Aldous", 1))
        gateway.restart()
        bank.import_name(urandom(8).hex())
        gateway.work()
        assert not is_in_force(gateway)
        pass_deadline(gateway)
        pass_deadline(gateway)
        assert is_in_force(gateway)


def test_rejection_after_a_restore_waits_for_the_lists(tmp_path):
    def report_rejections():
        gateway.screen()
        return [report() for report in reports]

    with open_receiving_bank(tmp_path) as gateway:
        name = "Halvard Isenkrau"  # whom only an import after the backup has listed
        reports = [refuse_payment(gateway, name)]
        gateway.screen()
        gateway.run(gateway.database.write(reopen_decisions, gateway.vault, gateway.ledger.now_ms))
        pass_deadline(gateway)  # a refund also waits until the books have passed the restore
        reports += [refuse_payment(gateway, resent) for resent in (name, "Marta Quill")]
        assert report_rejections() == ["PDNG", "PDNG", "PDNG"]
        gateway.bank.import_name(name)
        assert report_rejections() == ["PDNG", "PDNG", "RJCT"]
