"""The fraud service blocks and freezes whatever fills an account's places."""

from functools import partial

import pytest

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.contracts import blocked_amounts
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.cases.closing import close_cleared_cases
from tallystick.services.compliance.cases.customer_freezes import read_freezes
from tallystick.services.compliance.cases.freezes import freeze_reference, read_credit_freezes
from tallystick.services.compliance.restrictions import find_active_restrictions
from tallystick.services.compliance.stops.decisions import Step
from tallystick.services.compliance.stops.facts import CONTROL_VALID_MS
from tallystick.services.compliance.stops.store import update_payment
from tallystick.services.database.visibility import Viewer
from tallystick.services.iso.payment import free_capacity
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.unit.services.books.web.outgoing_hits import (
    build_refund_gate,
    fund,
    lift_block,
    pass_deadline,
    prepare_payment,
    submit_hit,
)

ALL_PLACES = [number.to_bytes(32) for number in range(1, bounds.RESTRICTIONS_MAX + 1)]
FORGOTTEN = "Ansgar Tolvemir"


def block_cents(gateway, holder, references):
    block = gateway.bank.reviewer, holder, RestrictionFlag.BLOCK_AMOUNT
    drafts = [
        gateway.scenario.make_restriction(*block, reference=name, asset="USD", amount_minor=1)
        for name in references
    ]
    assert not any(outcome.reason for outcome in gateway.ledger.seal(*drafts))


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    """A bank whose ledger forgot a listed credit at level 9, and has no place left for blocks."""
    with open_receiving_bank(tmp_path_factory.mktemp("pooled"), level=9) as gateway:
        gateway.ledger.seal(gateway.ledger.make_issue(gateway.account, len(ALL_PLACES)))
        block_cents(gateway, gateway.account, ALL_PLACES)
        gateway.bank.import_name(FORGOTTEN)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(blocked_amounts, "_write_bucket", lambda *_: None)
            gateway.forgotten = gateway.receive(FORGOTTEN)
        gateway.work(rounds=1, pause_ms=CONTROL_VALID_MS)
        assert gateway.read_blocked_minor(gateway.forgotten.raw) == 0
        gateway.ledger.upgrade_to()
        gateway.bank.restart_service()
        gateway.work(rounds=1)
        yield gateway


def test_forgotten_credit_is_blocked_after_the_upgrade_and_released_at_once(gateway):
    assert gateway.read_blocked_minor(gateway.forgotten.raw) == AMOUNT_MINOR
    gateway.bank.decide(FORGOTTEN, "clear_hit")
    gateway.work()
    assert gateway.is_delivered(gateway.forgotten)


def test_release_waits_for_a_block_whose_outcome_is_unknown(gateway, monkeypatch):
    name, bank, delayed = "Berengar Usqualin", gateway.bank, []

    async def delay(drafts):
        delayed.extend(drafts)
        raise OperationalError("no validator responded")

    bank.import_name(name)
    monkeypatch.setattr(bank.enforcement, "_submit", delay)
    incoming = gateway.announce(name)
    gateway.scenario.seal("received", incoming.raw)
    with pytest.raises(OperationalError):
        gateway.work()
    monkeypatch.undo()
    gateway.work(rounds=1)
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    bank.decide(name, "clear_hit")
    gateway.work()
    assert (gateway.read_blocked_minor(incoming.raw), gateway.is_delivered(incoming)) == (0, False)
    assert gateway.run(bank._submit(delayed)) == [None]
    gateway.work(pause_ms=CONTROL_VALID_MS)
    assert (gateway.read_blocked_minor(incoming.raw), gateway.is_delivered(incoming)) == (0, True)


def test_credit_is_blocked_in_full_although_a_reviewer_has_occupied_its_reference(gateway):
    name = "Cosimo Vardelune"
    gateway.bank.import_name(name)
    incoming = gateway.announce(name)
    block_cents(gateway, gateway.account, [gateway.scenario.digest(incoming.raw)])
    gateway.scenario.seal("received", incoming.raw)
    gateway.work()
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR


@pytest.mark.parametrize(
    ("name", "is_full"), [("Dagna Merovskel", True), ("Eskil Pravonde", False)]
)
def test_obstructed_freeze_uses_the_plain_reference(gateway, name, is_full):
    bank, customer = gateway.bank, gateway.bank.customer()
    bank.name(customer, name)
    bank.publish(name)
    case, hit = bank.find_hit(name)
    block_cents(
        gateway, customer, ALL_PLACES if is_full else [freeze_reference(bytes.fromhex(hit["id"]))]
    )
    bank.decide(name, "confirm_hit")
    bank.enforce()
    assert "accounts are frozen" in bank.sign_in().open(case).text
    bank.decide(name, "clear_hit")
    bank.enforce()
    assert "Still restricted" in bank.sign_in().open(case).text


@pytest.mark.parametrize(("name", "is_full"), [("Jorun Askevold", True), ("Ketil Obrandy", False)])
def test_obstructed_block_stops_a_customers_debits_until_reviewers_lift_that(
    gateway, name, is_full
):
    bank, scenario, customer = gateway.bank, gateway.scenario, gateway.bank.customer()
    bank.import_name(name)
    incoming = gateway.announce(name, customer)
    block_cents(gateway, customer, ALL_PLACES if is_full else [scenario.digest(incoming.raw)])
    scenario.seal("received", incoming.raw)
    gateway.work(rounds=2)
    spending = scenario.make_instruction(customer, (customer, gateway.birch, "USD", 1))
    assert gateway.ledger.seal(spending)[0].reason
    assert "debits are stopped instead" in bank.sign_in().open(bank.find_hit(name)[0]).text

    bank.decide(name, "clear_hit")
    if not is_full:
        lift_block(gateway, scenario.digest(incoming.raw), customer)
    gateway.work(pause_ms=CONTROL_VALID_MS)
    assert gateway.is_delivered(incoming)
    gateway.run(close_cleared_cases(gateway.harness.books, 2**60))
    assert "keeps the case open" in gateway.close_case(name, "false_positive").text
    lift = scenario.make_restriction(bank.root, customer, 0, lift=int(RestrictionFlag.NO_DEBITS))
    scenario.seal("lifted", lift)
    gateway.harness.index_new_blocks()
    assert gateway.close_case(name, "false_positive").status == 303


def test_step_is_dropped_if_another_instance_has_sent_a_block_meanwhile(gateway, monkeypatch):
    name, blocking = "Liv Marrowgate", gateway.bank.enforcement._stops
    store_steps = blocking._store_steps

    def overtake(connection, stops, *arguments):
        until_ms = gateway.ledger.now_ms + CONTROL_VALID_MS
        for stop in (stop for stop in stops if stop.step is Step.BLOCK):
            update_payment(connection, stop.payment, sent_until_ms=until_ms, sent_blocks=1)
        monkeypatch.undo()
        return store_steps(connection, stops, *arguments)

    gateway.bank.import_name(name)
    incoming = gateway.announce(name)
    gateway.scenario.seal("received", incoming.raw)
    monkeypatch.setattr(blocking, "_store_steps", overtake)
    gateway.work(rounds=2)
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    gateway.bank.decide(name, "clear_hit")
    gateway.work()
    assert not gateway.is_delivered(incoming)
    pass_deadline(gateway)
    gateway.work()
    assert gateway.is_delivered(incoming)


def test_reviewer_cannot_hide_an_obstructed_block_on_a_customers_account(gateway):
    def block(asset, amount_minor):
        fields = {"reference": digest, "asset": asset, "amount_minor": amount_minor}
        order = gateway.bank.reviewer, customer, RestrictionFlag.BLOCK_AMOUNT
        gateway.scenario.seal("blocked", gateway.scenario.make_restriction(*order, **fields))

    def list_warnings():
        gateway.work(rounds=2)
        return list(gateway.bank.read_remedies())

    name, customer = "Fenna Quorrindale", gateway.bank.customer()
    gateway.bank.import_name(name)
    incoming = gateway.announce(name, customer)
    digest = gateway.scenario.digest(incoming.raw)
    block("USD", 1)
    gateway.scenario.seal("received", incoming.raw)
    assert "refusals" in list_warnings()
    block("EUR", AMOUNT_MINOR)
    assert "refusals" in list_warnings()
    block("USD", AMOUNT_MINOR)
    assert "refusals" not in list_warnings()


def test_bank_check_names_only_the_cases_whose_blocks_are_not_in_force(gateway, monkeypatch):
    def receive(name, is_obstructed):
        gateway.bank.import_name(name)
        incoming = gateway.announce(name, customer := gateway.bank.customer())
        if is_obstructed:
            reference = gateway.scenario.digest(incoming.raw)
            fields = {"reference": reference, "asset": "USD", "amount_minor": 1}
            order = gateway.bank.reviewer, customer, RestrictionFlag.BLOCK_AMOUNT
            gateway.scenario.seal("blocked", gateway.scenario.make_restriction(*order, **fields))
        gateway.scenario.seal("received", incoming.raw)
        gateway.work(rounds=2)
        return gateway.bank.name_case(name)

    first = receive("Isolde Varnhagen", is_obstructed=True)
    blocked = receive("Tobiah Wrenmoor", is_obstructed=False)
    last = receive("Maelis Okonkwright", is_obstructed=True)
    assert len({first, blocked, last}) == 3
    advice = f"Tell your compliance officers now about {first}"
    assert gateway.bank.read_remedies()["refusals"] == f"{advice}, {last}."
    monkeypatch.setattr("tallystick.deploy.compliance.checks.NAMED_CASES_MAX", 1)
    assert gateway.bank.read_remedies()["refusals"] == f"{advice} and 1 more."


@pytest.mark.parametrize(
    ("name", "is_funded"), [("Gorm Halvesund", True), ("Ilka Trebonast", False)]
)
def test_attester_cannot_refund_a_confirmed_hit_by_lifting_its_own_cent(gateway, name, is_funded):
    fund(gateway, AMOUNT_MINOR + 1)
    amount_minor = AMOUNT_MINOR if is_funded else 100 * AMOUNT_MINOR
    raw = submit_hit(gateway, name, amount_minor, "!declined", options=0)
    gateway.bank.decide(name, "confirm_hit")
    gateway.ledger.now_ms = max(gateway.ledger.now_ms, unix_ms())  # the decision's clock
    pass_deadline(gateway)
    scenario, flag = gateway.scenario, int(RestrictionFlag.BLOCK_AMOUNT)
    digest, id_ = scenario.digest(raw), decode_canonical(raw).id
    reference = bytes(24) + digest[-8:] if is_funded else digest
    order = partial(
        scenario.make_restriction, scenario.attester, gateway.account, reference=reference
    )
    scenario.seal("blocked lifted", order(flag, asset="USD", amount_minor=1), order(0, lift=flag))
    gateway.harness.index_new_blocks()
    gate = build_refund_gate(gateway)
    assert gateway.run(gate._read_findings([id_], ()))[id_].has_confirmed_hit

    if not is_funded:
        block_cents(gateway, gateway.account, [digest])
    lift_block(gateway, digest)
    assert not gateway.run(gate._read_findings([id_], ()))[id_].has_confirmed_hit


def test_reading_freezes_or_one_block_visits_no_other_block(gateway):
    def count_steps(snapshot):
        driver, steps = snapshot.connection.connection.driver_connection, []
        driver.set_progress_handler(lambda: steps.append(None), 1)
        read_credit_freezes(snapshot, ALDER)
        read_freezes(snapshot, ALDER)
        viewer = Viewer("bank", participant=ALDER)
        assert find_active_restrictions(snapshot, viewer, gateway.account.account, ALL_PLACES[:2])
        driver.set_progress_handler(None, 0)
        return len(steps)

    gateway.harness.index_new_blocks()
    before = gateway.run(gateway.harness.books.run_query(count_steps))
    block_cents(gateway, gateway.account, [number.to_bytes(32) for number in range(100, 160)])
    gateway.harness.index_new_blocks()
    assert gateway.run(gateway.harness.books.run_query(count_steps)) < before + 60


def test_blocked_money_funds_no_payment_near_the_queues_cap(gateway, monkeypatch):
    def read_funds_minor():
        gateway.harness.index_new_blocks()
        query = free_capacity.read_free_capacity, ALDER, gateway.account.account
        return gateway.run(gateway.harness.books.run_query(*query)).balances_minor["USD"]

    monkeypatch.setattr(free_capacity, "RESERVE", bounds.QUEUE_PAYMENTS_MAX)
    gateway.scenario.seal("queued", prepare_payment(gateway, "Henrike Aldous", 99_00))
    before_minor = read_funds_minor()
    block_cents(gateway, gateway.account, [(200).to_bytes(32)])
    assert read_funds_minor() == before_minor - 1
