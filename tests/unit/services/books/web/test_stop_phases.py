"""A stopped amount leaves once, and until then it is blocked whenever a hit stands.

These tests run `stops.facts` against the real contracts, which the search of `tests/spec` trusts.
"""

from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from sqlalchemy import select

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.cases.blocked_amount_queries import list_blocked_amounts
from tallystick.services.compliance.cases.customer_freezes import freeze_customer
from tallystick.services.compliance.restores.reopening import reopen_decisions
from tallystick.services.compliance.stops.erasure import SCREENING_RECORDS
from tallystick.services.compliance.stops.facts import StopReader
from tallystick.services.compliance.stops.orders import confirm_hit
from tallystick.services.database.tables.gaps import Gap
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.screening.incoming_payments import screen_credited_accounts
from tallystick.services.fraud.screening.refusal_watch import update_refusal_count
from tallystick.services.iso.intake.undelivered_returns import UndeliveredReturns
from tallystick.services.iso.status.lookups import MarkerUse, Unused
from tallystick.services.iso.store.message_store import State
from tallystick.services.personal_data.identifiers import iban_identifier, name_identifier
from tallystick.services.personal_data.record_kinds import DataSubject
from tests.books.dialects import DATABASES
from tests.books.ledgers import ALDER, BIRCH
from tests.books.receiving_bank import (
    AMOUNT_MINOR,
    build_hubs_return,
    open_receiving_bank,
    route_hubs_return,
    route_return,
)
from tests.unit.services.books.web.held_credits import hold_back, seize
from tests.unit.services.books.web.outgoing_hits import (
    fund,
    lift_block,
    pass_deadline,
    read_status,
    store_message,
    submit_hit,
)

NAME = "Ravenko Stellmire"
CREDITOR_IBAN = "FR1420041010050500013M02606"


@pytest.fixture(params=DATABASES)
def gateway(request, tmp_path):
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_receiving_bank(tmp_path, url) as receiving_bank:
        yield receiving_bank


def settle(gateway, raw):
    """Let the services finish, and return the payment's phase and its blocked amount."""
    gateway.work(4)
    return gateway.read_payment(NAME)["phase"], gateway.read_blocked_minor(raw)


def hold_and_confirm(gateway):
    incoming = hold_back(gateway, NAME)
    gateway.fund_return()
    gateway.bank.decide(NAME, "confirm_hit")
    return incoming


def restore(gateway):
    gateway.run(gateway.database.write(reopen_decisions, gateway.vault, gateway.ledger.now_ms + 1))
    gateway.bank.import_name("ANOTHER, Person")
    gateway.pass_block_deadline()


def lose_release(gateway):
    """Restore a database in which a credit is unblocked but undelivered, and confirm its hit."""
    incoming = hold_back(gateway, NAME)
    gateway.fund_return()
    gateway.bank.decide(NAME, "clear_hit")
    for _ in range(3):  # the gateway is down, but a later backup could show a delivery
        gateway.ledger.now_ms += 2_000
        gateway.bank.enforce()
        gateway.screen()
    restore(gateway)
    gateway.bank.decide(NAME, "confirm_hit")
    assert settle(gateway, incoming.raw) == ("may_be_released", AMOUNT_MINOR)
    return incoming


def is_erasable(gateway, mark):
    subject = DataSubject(tuple(gateway.vault.find_people(mark)), (mark,))
    records = gateway.run(gateway.database.read(SCREENING_RECORDS.about, gateway.vault, subject))
    return not any(record.is_open for record in records)


def list_seizable_minor(gateway):
    viewer = Viewer("screening", participant=ALDER)
    amounts = gateway.run(gateway.harness.books.run_query(list_blocked_amounts, viewer))
    return [amount.amount_minor for amount in amounts if amount.step == "seize"]


def count_conflicts(gateway):
    gateway.run(update_refusal_count(gateway.bank.screening.screener))
    return gateway.bank.screening.screener.status.stop_conflicts


def test_clearing_the_debtor_keeps_a_frozen_creditors_amount_blocked(gateway, monkeypatch):
    incoming = hold_back(gateway, NAME)
    (creditor,) = gateway.vault.find_people(iban_identifier(CREDITOR_IBAN))
    terms = {"name": "Boulangerie Petit", "author": "operator", "reason": "Court order."}
    freeze = partial(freeze_customer, **terms, now_ms=gateway.ledger.now_ms)
    gateway.run(gateway.database.write(freeze, gateway.vault, ALDER, creditor))
    submit = AsyncMock(wraps=gateway.bank._submit)
    monkeypatch.setattr(gateway.bank.enforcement, "_submit", submit)
    gateway.bank.decide(NAME, "clear_hit")
    gateway.bank.enforce()
    assert settle(gateway, incoming.raw) == ("held", AMOUNT_MINOR)
    assert not any(draft.lift for call in submit.await_args_list for draft in call.args[0])
    assert not gateway.is_delivered(incoming)


def test_hubs_return_is_refused_until_the_credit_is_delivered(gateway):
    def send_return(incoming, use=None):
        id_ = derive_payment_id("pacs.004", incoming.uetr)
        ledger = SimpleNamespace(look_up=AsyncMock(return_value={id_: use or Unused()}))
        check = UndeliveredReturns(gateway.harness.books, gateway.vault, ALDER, ledger)
        gateway.intake.validator.file_checks = [check.find_refusal]
        result = gateway.run(gateway.intake.ingest_file([build_hubs_return(incoming).encode()]))
        assert (result.rejection is None) == (gateway.read_return(incoming) is not None)
        return result.rejection and result.rejection.sentence

    held, paid, restored = hold_back(gateway, NAME), gateway.receive(NAME), gateway.receive(NAME)
    unscreened = gateway.announce("Henrike Aldous")
    gateway.scenario.seal("received", unscreened.raw)
    gateway.harness.index_new_blocks()
    assert send_return(held) == send_return(unscreened) is not None
    assert send_return(paid, MarkerUse(bytes(32))) is None
    gateway.work()
    assert send_return(unscreened) is None
    restore(gateway)
    assert (send_return(restored), route_hubs_return(gateway, restored)) == (None, "PDNG")


def test_order_pays_the_officers_return_instead_of_a_stored_one_of_the_hub(gateway):
    incoming = hold_and_confirm(gateway)
    assert gateway.run(gateway.intake.ingest_file([build_hubs_return(incoming).encode()])).new
    hubs = gateway.read_return(incoming)
    gateway.decide_payment(NAME, "return_payment")
    assert settle(gateway, incoming.raw) == ("returning", AMOUNT_MINOR)
    ordered = gateway.read_return(incoming)
    assert ordered.content.amount.minor == AMOUNT_MINOR != hubs.content.amount.minor
    assert [route_return(gateway, item) for item in (hubs, ordered)] == [
        "PDNG",
        gateway.birch.account,
    ]


def test_partial_repayment_under_the_returns_id_is_a_conflict(gateway):
    incoming = hold_and_confirm(gateway)
    id_ = derive_payment_id("pacs.004", incoming.uetr)
    gateway.ledger.seal(
        gateway.ledger.make_transfer(gateway.account, gateway.birch, 12_00, payment_id=id_)
    )
    gateway.restart()
    assert (settle(gateway, incoming.raw), count_conflicts(gateway)) == (
        ("conflict", AMOUNT_MINOR),
        1,
    )
    assert "may have left twice" in gateway.decide_payment(NAME, "return_payment").text
    assert gateway.bank.read_remedies()["conflicts"].endswith(f" {gateway.bank.name_case(NAME)}.")
    assert "Seize the money" not in gateway.bank.sign_in().open(gateway.bank.find_hit(NAME)[0]).text
    gateway.decide_payment(NAME, "waive_step")
    gateway.work(1)
    assert (count_conflicts(gateway), gateway.close_case(NAME).status) == (0, 303)


def test_return_that_a_restore_has_voided_is_cancelled_before_the_release(gateway):
    incoming = hold_and_confirm(gateway)
    gateway.decide_payment(NAME, "return_payment")
    gateway.work()
    stored = gateway.read_return(incoming)
    restore(gateway)
    gateway.harness.index_new_blocks()
    assert route_return(gateway, stored) == "PDNG"
    gateway.bank.decide(NAME, "clear_hit")
    gateway.work()
    assert settle(gateway, incoming.raw) == ("released", 0)
    assert (gateway.is_delivered(incoming), gateway.pay_return(incoming)) == (True, False)


@pytest.mark.parametrize(
    ("decision", "reuses_uetr"), [("clear_hit", False), ("clear_hit", True), ("confirm_hit", False)]
)
def test_return_that_a_restore_has_lost_cannot_follow_a_release_or_a_seizure(
    gateway, decision, reuses_uetr
):
    incoming = hold_back(gateway, NAME)
    if reuses_uetr:
        id_ = derive_payment_id("pacs.009", incoming.uetr)
        cover = gateway.ledger.make_transfer(gateway.birch, gateway.account, 1, payment_id=id_)
        gateway.scenario.seal("received", cover)
    gateway.fund_return()
    restore(gateway)  # the backup is older than the officers' order
    gateway.bank.decide(NAME, decision)
    gateway.work()
    expected = ("released", 0) if decision == "clear_hit" else ("held", AMOUNT_MINOR)
    assert settle(gateway, incoming.raw) == expected
    assert not gateway.pay_return(incoming)


@pytest.mark.parametrize("is_waived", [False, True])
def test_ordered_return_waits_for_a_block(gateway, is_waived, monkeypatch):
    with monkeypatch.context() as patch:
        refuse = AsyncMock(return_value=[RejectReason.INSUFFICIENT_FUNDS])
        patch.setattr(gateway.bank.enforcement._stops, "_submit", refuse)
        incoming = hold_and_confirm(gateway)
        if is_waived:
            gateway.decide_payment(NAME, "waive_step")
        gateway.decide_payment(NAME, "return_payment")
        assert settle(gateway, incoming.raw) == ("block_refused", 0)
        assert gateway.read_return(incoming) is None
    assert settle(gateway, incoming.raw) == ("returning", AMOUNT_MINOR)
    assert gateway.read_return(incoming) is not None


@pytest.mark.parametrize("earlier_block", ["none", "indexed", "in a gap"])
def test_hub_can_return_a_credit_whose_message_was_only_lost_in_a_restore(
    gateway, earlier_block, monkeypatch
):
    def read_with_gap(reader, snapshot, *args):
        create_reader(reader, replace(snapshot, gaps=[gap]), *args)

    def wait_for_message():
        for _ in range(3):
            gateway.run(gateway.search.recover())
            gateway.work(2, 3_000)
        assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR

    gateway.run(gateway.search.start())
    with monkeypatch.context() as patch:
        patch.setattr(gateway, "store_message", lambda _: None)
        incoming = gateway.announce("Henrike Aldous")
    gateway.scenario.seal("received", incoming.raw)
    gateway.harness.index_new_blocks()
    gateway.fund_return()
    if earlier_block == "indexed":  # officers may then have ordered its return
        wait_for_message()
    elif earlier_block == "in a gap":  # the books then date the block after the restore
        height, now_ms = gateway.ledger.ledger.height, gateway.ledger.now_ms
        gap = Gap(height, height, now_ms, now_ms, height + 1, is_accepted=True)
        create_reader = StopReader.__init__
        monkeypatch.setattr(StopReader, "__init__", read_with_gap)
    restore(gateway)
    wait_for_message()
    gateway.store_message(incoming.message)
    gateway.run(gateway.search.recover())
    gateway.pass_block_deadline()
    gateway.work(6)
    assert gateway.is_delivered(incoming)
    assert gateway.pay_return(incoming) == (earlier_block == "none")


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_credit_is_blocked_after_a_restore_although_the_gateway_is_down(gateway, is_confirmed):
    def run_fraud_service():
        for _ in range(3):
            gateway.ledger.now_ms += 2_000
            gateway.bank.enforce()
            gateway.screen()

    incoming = hold_back(gateway, NAME)
    gateway.fund_return()
    gateway.bank.decide(NAME, "clear_hit")
    run_fraud_service()
    restore(gateway)
    if is_confirmed:
        gateway.bank.decide(NAME, "confirm_hit")
    assert gateway.read_blocked_minor(incoming.raw) == 0
    run_fraud_service()
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR


def test_every_leg_from_an_account_with_a_hit_is_blocked(gateway):
    ledger, scenario = gateway.ledger, gateway.scenario
    payer, amounts = ledger.open(BIRCH), {ledger.open(ALDER): 1, ledger.open(ALDER): 900_00}
    gateway.bank.name(payer, NAME)
    gateway.bank.publish(NAME)
    legs = [(payer, payee, "USD", amount) for payee, amount in amounts.items()]
    scenario.seal(
        "funded received", ledger.make_issue(payer, 900_01), scenario.make_instruction(payer, *legs)
    )
    gateway.harness.index_new_blocks()
    source = scenario.places["received"].position, ledger.now_ms, payer.account
    banks = {"bank": BIRCH, "payee_bank": ALDER}
    observed = [
        ObservedPayment(
            *source, payee.account, "USD", amounts[payee], PaymentResult.SETTLED, leg=leg, **banks
        )
        for leg, payee in enumerate(amounts)
    ]
    gateway.run(screen_credited_accounts(gateway.bank.screening.screener, observed))
    gateway.work()
    for payee, amount_minor in amounts.items():
        page = gateway.bank.read_json(f"/v1/restrictions?account={payee.account.hex()}")
        assert [int(row["amount_minor"]) for row in page["restrictions"]] == [amount_minor]


def test_credit_is_held_again_after_its_return_is_rejected(gateway):
    incoming, account = hold_and_confirm(gateway), gateway.account
    gateway.decide_payment(NAME, "return_payment")
    gateway.work()
    id_ = derive_payment_id("pacs.004", incoming.uetr)
    gateway.ledger.seal(gateway.ledger.make_transfer(account, account, 1, payment_id=id_))
    assert settle(gateway, incoming.raw) == ("held", AMOUNT_MINOR)
    assert "its return has failed" in gateway.read_payment(NAME)["status"]
    gateway.bank.decide(NAME, "clear_hit")
    assert (settle(gateway, incoming.raw), gateway.is_delivered(incoming)) == (
        ("released", 0),
        True,
    )


def test_rest_of_a_partly_seized_credit_is_released_for_booking_by_hand(gateway):
    incoming = hold_and_confirm(gateway)
    seize(gateway, gateway.account, incoming.raw, amount_minor=5_00)
    assert settle(gateway, incoming.raw) == ("held", 7_50)
    gateway.bank.decide(NAME, "clear_hit")
    assert (settle(gateway, incoming.raw), gateway.is_delivered(incoming)) == (
        ("released", 0),
        False,
    )
    assert "Book that rest by hand" in gateway.read_payment(NAME)["status"]


def test_case_offers_to_seize_only_the_rest_after_a_late_block(gateway):
    incoming, scenario = hold_and_confirm(gateway), gateway.scenario
    seize(gateway, gateway.account, incoming.raw, amount_minor=5_00)
    fields = {
        "reference": scenario.digest(incoming.raw),
        "asset": "USD",
        "amount_minor": AMOUNT_MINOR,
    }
    flag = int(RestrictionFlag.BLOCK_AMOUNT)
    late = scenario.make_restriction(scenario.attester, gateway.account, flag, **fields)
    scenario.seal("late", late)
    gateway.harness.index_new_blocks()
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    assert list_seizable_minor(gateway) == [7_50]


def test_reviewers_release_the_rest_of_a_partly_seized_debit_without_a_refund(gateway):
    fund(gateway, AMOUNT_MINOR)
    raw = submit_hit(gateway, NAME, AMOUNT_MINOR)
    gateway.bank.decide(NAME, "confirm_hit")
    gateway.work()
    seize(gateway, gateway.account, raw, amount_minor=5_00)
    gateway.bank.decide(NAME, "clear_hit")
    assert settle(gateway, raw) == ("needs_lift", 7_50)
    page = gateway.bank.sign_in().open(f"{gateway.bank.find_hit(NAME)[0]}/blocked")
    assert "Release the amount" in page.text
    lift_block(gateway, gateway.scenario.digest(raw))
    gateway.work()
    assert read_status(gateway, raw) == "BLCK"


@pytest.mark.parametrize("is_refunded", [False, True])
def test_reversal_blocks_a_debit_again_unless_the_hub_has_refunded_it(gateway, is_refunded):
    fund(gateway, AMOUNT_MINOR)
    raw = submit_hit(gateway, NAME, AMOUNT_MINOR)
    pass_deadline(gateway)
    gateway.bank.decide(NAME, "clear_hit")
    assert (settle(gateway, raw), read_status(gateway, raw)) == (
        ("needs_lift", AMOUNT_MINOR),
        "PDNG",
    )
    lift_block(gateway, gateway.scenario.digest(raw))
    if is_refunded:
        assert read_status(gateway, raw) == "RJCT"
    hit_id, now_ms = gateway.bank.find_hit(NAME)[1]["id"], gateway.ledger.now_ms + 1
    gateway.run(gateway.database.write(confirm_hit, ALDER, hit_id, now_ms))
    gateway.work()
    page = gateway.bank.sign_in().open(gateway.bank.find_hit(NAME)[0]).text
    outcome = read_status(gateway, raw), gateway.read_blocked_minor(raw), "Seize the money" in page
    assert outcome == (("RJCT", 0, False) if is_refunded else ("BLCK", AMOUNT_MINOR, True))
    assert ("may have been refunded" in page) == is_refunded
    assert list_seizable_minor(gateway) == ([] if is_refunded else [AMOUNT_MINOR])


def test_reversal_blocks_a_released_debit_again_until_its_rejection_is_stored(gateway):
    fund(gateway, AMOUNT_MINOR)
    raw = submit_hit(gateway, NAME, AMOUNT_MINOR)
    gateway.run(gateway.database.write(store_message, raw, State.SIGNED))
    pass_deadline(gateway)
    gateway.bank.decide(NAME, "clear_hit")
    lift_block(gateway, gateway.scenario.digest(raw))
    assert read_status(gateway, raw) == "RJCT"
    hit_id, now_ms = gateway.bank.find_hit(NAME)[1]["id"], gateway.ledger.now_ms + 1
    gateway.run(gateway.database.write(confirm_hit, ALDER, hit_id, now_ms))
    assert settle(gateway, raw) == ("may_be_released", AMOUNT_MINOR)
    assert read_status(gateway, raw) == "BLCK"


def test_amount_that_was_unblocked_before_a_restore_is_returned_only_after_a_waiver(gateway):
    incoming = lose_release(gateway)
    assert "Ask your payment hub" in gateway.decide_payment(NAME, "return_payment").text
    gateway.decide_payment(NAME, "waive_step")
    assert gateway.decide_payment(NAME, "return_payment").status == 303
    assert settle(gateway, incoming.raw) == ("returning", AMOUNT_MINOR)


def test_credit_that_reviewers_record_as_booked_is_neither_returned_nor_delivered(gateway):
    incoming = lose_release(gateway)
    gateway.ledger.now_ms += 60_000
    lift_block(gateway, gateway.scenario.digest(incoming.raw))
    assert settle(gateway, incoming.raw) == ("released", 0)
    gateway.decide_payment(NAME, "waive_step")
    gateway.decide_payment(NAME, "return_payment")
    gateway.work()
    assert (gateway.read_return(incoming), gateway.is_delivered(incoming)) == (None, False)
    assert gateway.close_case(NAME).status == 303


def test_message_of_a_seized_credit_ends_even_if_its_hit_is_cleared(gateway):
    incoming = hold_and_confirm(gateway)
    seize(gateway, gateway.account, incoming.raw)
    gateway.bank.decide(NAME, "clear_hit")
    gateway.work(5)
    query = select(PASSED.c.until_ms)
    row = gateway.run(gateway.database.read(lambda connection: connection.execute(query).one()))
    assert (row.until_ms, gateway.is_delivered(incoming)) == (None, False)


def test_blocked_debit_prevents_erasure_until_it_is_seized(gateway):
    fund(gateway, AMOUNT_MINOR)
    raw = submit_hit(gateway, NAME, AMOUNT_MINOR)
    gateway.bank.decide(NAME, "confirm_hit")
    gateway.work()
    assert not is_erasable(gateway, name_identifier(NAME))
    seize(gateway, gateway.account, raw)
    gateway.work()
    assert is_erasable(gateway, name_identifier(NAME))


def test_debit_without_funds_can_be_erased_after_a_waiver(gateway):
    submit_hit(gateway, NAME, AMOUNT_MINOR)
    gateway.bank.decide(NAME, "confirm_hit")
    gateway.work()
    pass_deadline(gateway)
    gateway.work()
    gateway.decide_payment(NAME, "waive_step")
    gateway.work()
    assert gateway.close_case(NAME).status == 303
    assert is_erasable(gateway, name_identifier(NAME))


def test_creditor_cannot_be_erased_between_a_clearance_and_the_release(gateway):
    incoming = hold_back(gateway, NAME)
    gateway.bank.decide(NAME, "clear_hit")
    gateway.bank.enforce()
    gateway.screen()
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    assert not is_erasable(gateway, iban_identifier(CREDITOR_IBAN))
