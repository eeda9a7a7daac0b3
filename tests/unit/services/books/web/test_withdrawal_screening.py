"""The issuer screens no withdrawal, and an earlier hit on one blocks no other bank's money."""

import re

import pytest

from tallystick.network.proofs.bank_records import asset_terms_digest
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.bounds import RESTRICTIONS_MAX
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import ChangeAsset, NewRole, Redeem
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.cases.payment_enforcement import read_enforcement
from tallystick.services.compliance.screening.stopped_payments import load_stopped_payments
from tallystick.services.database.tables.screening import STOPPED
from tallystick.wallet.core.reserve_steps import (
    STEP_VALID_FOR_MS,
    derive_attempt_id,
    derive_redemption_key,
)
from tests.books.ledgers import ALDER, CENTRAL
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.unit.network.iso20022.samples import UETR, sample_document
from tests.unit.services.books.web.held_credits import hold_back, seize


@pytest.fixture
def gateway(tmp_path):
    """Alder Bank issues USD, and its issuer's account has another withdrawal's money."""
    with open_receiving_bank(tmp_path) as gateway:
        scenario, ledger = gateway.scenario, gateway.ledger
        gateway.issuer = ledger.open(ALDER)
        ledger.seal(ledger.make_issue(gateway.issuer, 100_00))
        role = NewRole("issuer", gateway.issuer.account, 0, ZERO)
        cap_minor = next(a.supply_cap_minor for a in ledger.genesis.assets if a.code == "USD")
        change = scenario.make_transaction(
            ChangeAsset,
            ledger.get_root_holder(CENTRAL),
            asset="USD",
            issuer=ALDER,
            supply_cap_minor=cap_minor,
            replaces=asset_terms_digest("USD", CENTRAL, cap_minor),
        )
        scenario.seal("asset role", change, scenario.make_policy_change(ALDER, roles=(role,)))
        yield gateway


def get_position(gateway):
    position = gateway.scenario.places["received"]
    return f"{position.height}-{position.index}"


def redeem_at_second_attempt(gateway):
    key = derive_redemption_key(gateway.issuer.account.hex(), "USD", get_position(gateway))
    for attempt, (name, amount_minor) in enumerate([("!unfunded", 10**9), ("paid", AMOUNT_MINOR)]):
        fields = {"id": derive_attempt_id(key, attempt), "amount_minor": amount_minor}
        raw = gateway.scenario.make_transaction(Redeem, gateway.issuer, asset="USD", **fields)
        gateway.scenario.seal(name, raw)


@pytest.mark.parametrize(
    ("branch", "is_cover", "is_screened"),
    [("RSV", False, False), ("RSV", True, True), ("500", False, True)],
)
def test_only_a_withdrawals_message_is_not_screened(gateway, branch, is_cover, is_screened):
    name = "Korvath Dulsimer"
    gateway.bank.import_name(name)
    text = sample_document("pacs.009.001.08").replace("BANKFRPPXXX", f"BANKFRPP{branch}")
    if not is_cover:
        text = re.sub("<UndrlygCstmrCdtTrf>.*</UndrlygCstmrCdtTrf>", "", text, flags=re.DOTALL)
    text = text.replace("</BICFI>", f"</BICFI><Nm>{name}</Nm>", 1)

    def edit(pacs008):
        return text.replace(UETR, re.search("<UETR>(.*)</UETR>", pacs008)[1])

    gateway.restart(withdrawal_bic="BANKFRPPRSV")
    incoming = gateway.receive("", gateway.issuer, edit)
    assert gateway.read_blocked_minor(incoming.raw) == (AMOUNT_MINOR if is_screened else 0)
    assert gateway.is_delivered(incoming) != is_screened


def test_withdrawal_without_a_message_is_not_blocked(gateway):
    gateway.run(gateway.search.start())
    id_ = derive_payment_id("pacs.009", UETR)
    withdrawal = gateway.ledger.make_transfer(gateway.birch, gateway.issuer, 1, payment_id=id_)
    id_ = derive_payment_id("pacs.008", UETR)
    other = gateway.ledger.make_transfer(gateway.birch, gateway.account, 2, payment_id=id_)
    gateway.scenario.seal("withdrawal other", withdrawal, other)
    for _ in range(2):
        gateway.work(1, pause_ms=6_000)
        gateway.run(gateway.search.recover())
    gateway.work()
    assert [gateway.read_blocked_minor(raw) for raw in (withdrawal, other)] == [0, 2]


def test_earlier_block_is_lifted_once_its_hit_is_cleared(gateway):
    incoming = hold_back(gateway, name := "Malvern Quessary", gateway.issuer)
    gateway.restart(withdrawal_bic="BANKFRPPRSV")
    gateway.pass_block_deadline()
    gateway.work()
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    gateway.bank.decide(name, "clear_hit")
    gateway.work()
    assert gateway.read_blocked_minor(incoming.raw) == 0


@pytest.mark.parametrize("is_blocked_first", [False, True])
def test_hit_on_a_redeemed_withdrawal_leaves_no_block(gateway, is_blocked_first):
    name = "Quillon Vardesh" if is_blocked_first else "Tobrin Ashkavel"
    gateway.bank.import_name(name)
    incoming = gateway.announce(name, gateway.issuer)
    gateway.scenario.seal("received", incoming.raw)
    if is_blocked_first:
        gateway.work()
        assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    redeem_at_second_attempt(gateway)
    for _ in range(2):
        gateway.work(1)
        assert gateway.read_blocked_minor(incoming.raw) == 0
    gateway.bank.decide(name, "confirm_hit")
    gateway.work(1)
    digest = gateway.scenario.digest(incoming.raw)
    (payment,) = gateway.run(
        gateway.database.read(load_stopped_payments, STOPPED.c.digest == digest)
    )
    enforcement = gateway.run(gateway.harness.books.run_query(read_enforcement, payment))
    assert (enforcement.blocked_minor, enforcement.describe_outstanding_step()) == (0, "")


@pytest.mark.parametrize("is_redeemed", [False, True])
def test_case_prepares_a_seizure_only_after_every_redemption_has_expired(gateway, is_redeemed):
    name, bank = "Evander Thulmark" if is_redeemed else "Isaura Pellgrave", gateway.bank
    started_ms = gateway.ledger.now_ms
    incoming = hold_back(gateway, name, gateway.issuer)
    blocked_by_ms = gateway.ledger.now_ms
    bank.decide(name, "confirm_hit")
    case, _ = bank.find_hit(name)
    form = {
        "reference": gateway.scenario.digest(incoming.raw).hex(),
        "creditor": gateway.scenario.blocked.account.hex(),
        "signer": bank.root.account.hex(),
        "cosigner": bank.reviewer.account.hex(),
        "text": "Ordered by the authority.",
    }

    def can_seize_at(time_ms):
        gateway.ledger.now_ms = time_ms
        gateway.ledger.seal()
        gateway.harness.index_new_blocks()
        officer = bank.officer()
        is_offered = "Continue its seizure" in officer.open(case).text
        assert ("Prepare the seizure" in officer.open(f"{case}/blocked").text) == is_offered
        response = officer.send(f"{case}/blocked", action="plan", **form)
        assert response.status == (303 if is_offered else 400)
        return is_offered

    assert not can_seize_at(started_ms + STEP_VALID_FOR_MS)
    if is_redeemed:  # the fraud service has not lifted the block yet
        redeem_at_second_attempt(gateway)
    assert can_seize_at(blocked_by_ms + STEP_VALID_FOR_MS) != is_redeemed
    if not is_redeemed:
        seize(gateway, gateway.issuer, incoming.raw)
    gateway.work(1)
    assert gateway.read_blocked_minor(incoming.raw) == 0


def test_refused_block_does_not_freeze_the_issuers_account(gateway):
    name, scenario = "Ketil Obrandy", gateway.scenario
    gateway.bank.import_name(name)
    for number in range(1, RESTRICTIONS_MAX + 1):
        fields = {"reference": number.to_bytes(32), "asset": "USD", "amount_minor": 1}
        block = gateway.bank.root, gateway.issuer, RestrictionFlag.BLOCK_AMOUNT
        scenario.seal("blocked", scenario.make_restriction(*block, **fields))
    gateway.receive(name, gateway.issuer)
    other = scenario.make_transaction(Redeem, gateway.issuer, asset="USD", amount_minor=1)
    assert not gateway.ledger.seal(other)[0].reason
