"""Checks of instant payments on a production network, with one instance or two."""

import re
import uuid
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from itertools import permutations

from localnet.hub_messages import Order, format_amount, render_transfer
from localnet.production_bank import LISTED_PERSON
from localnet.waiting import wait_until
from tests.production.cases import decide, find_open_hit, read_blocked_minor, wait_until_blocked


def send(payer, payee, amount="5.00", debtor=None, creditor=None, **fields):
    parties = debtor or payer.hub.new_customer(), creditor or payee.hub.new_customer()
    return payer.hub.send_instant(*parties, amount, **fields)


def pay(payer, payee, amount="5.00", refusal="", status="", **fields):
    payee.hub.answer_offer(order := send(payer, payee, amount, **fields), refusal)
    payer.hub.wait_for_status(order, status)
    return order


def read_codes(payer, payee, order):
    statuses = payer.hub.wait_for_status(order), payee.hub.wait_for_offer_status(order)
    return " ".join(status.reason or status.code for status in statuses)


def find_originator(bank, order):
    reports = bank.hub.find_messages("out", order.uetr, "pacs.002")
    return next(report.find("AnyBIC") for report in reports if report.status.code == "RJCT")


def trace(bank, order):
    return " ".join(bank.run("iso", "trace", order.uetr, f"--config={bank.iso_config}").split())


def verify_proof(bank, order, file, *options):
    bank.wait_for_books()
    bank.run("iso", "prove", order.uetr, *options, f"--out={file}", f"--config={bank.iso_config}")
    return bank.run("receipt", "verify", str(file), "--genesis=genesis.json").lower()


def pay_beyond_limits(payer, payee):
    rule = {"asset": "EUR", "tier": 3, "measure": "amount sent", "per": "payment"}
    hold, cap = rule | {"action": "hold"}, rule | {"action": "reject"}
    rules = [hold | {"threshold": "500.00"}, cap | {"threshold": "600.00", "visible": True}]
    payer.change_rules({"bank_rule": rules})
    try:
        return {"MS03 AB03": pay(payer, payee, "501.00"), "AM14 AB03": pay(payer, payee, "601.00")}
    finally:
        payer.change_rules({"bank_rule": [row | {"remove": True} for row in (hold, cap)]})


def check_offers(production, tmp_path):
    balances = [bank.fetch_balance_minor() for bank in production.banks]
    bank_a, bank_b = production.banks
    unfunded = format_amount(bank_b.fetch_balance_minor("USD") + 1)
    orders = {
        bank_a.name: pay_beyond_limits(bank_a, bank_b),
        bank_b.name: {"AM04 AB03": pay(bank_b, bank_a, unfunded, currency="USD")},
    }
    for payer, payee in permutations(production.banks):
        recalled = send(payer, payee)
        payee.hub.wait_for_message("offers", recalled.uetr, "pacs.008")
        assert payer.hub.recall(recalled) == "CNCL"
        payee.hub.answer_offer(recalled)
        orders[payer.name] |= {
            "DS02 AB03": recalled,
            "AB05 AB05": send(payer, payee),
            "AC04 AC04": pay(payer, payee, refusal="AC04"),
            "ACSC ACSC": pay(payer, payee, "7.00" if payer is production.bank_a else "3.00"),
        }
    for payer, payee in permutations(production.banks):
        by_codes = orders[payer.name]
        assert [read_codes(payer, payee, order) for order in by_codes.values()] == list(by_codes)
        payee.hub.wait_for_incoming(settled := by_codes.pop("ACSC ACSC"))
        assert not any(payee.hub.find_messages("received", o.uetr) for o in by_codes.values())
        for bank in payer, payee:
            assert re.search(
                r"verified.*time +\d", verify_proof(bank, settled, tmp_path / "proof"), re.DOTALL
            )
        refused = by_codes["AC04 AC04"]
        assert find_originator(payer, refused) == payee.bic
        assert find_originator(payer, by_codes["AB05 AB05"]) == payer.bic
        assert "gateway with ac04" in verify_proof(
            payer, refused, tmp_path / "proof", "--rejection"
        )
    assert re.search("requested. Due by.*Offer accepted.*Settled", trace(payer, settled))
    assert "Offer accepted" not in trace(payer, refused)
    assert re.search("payment offered.*Offer accepted.*Settled", trace(payee, settled))
    assert re.search("refused. Reason AC04.*ended with RJCT.?$", trace(payee, refused))
    assert "did not answer in time" in trace(payee, by_codes["AB05 AB05"])
    expected = [balances[0] - 4_00, balances[1] + 4_00]
    assert [bank.fetch_balance_minor() for bank in production.banks] == expected


def check_payers_controls(production):
    payee, payer = production.banks
    frozen = payer.hub.new_customer("Fritz Oberlin")
    options = "--reason=Court order", f"--bank={payer.name}", f"--config={payer.fraud_config}"
    payer.run("fraud", "screening", "freeze", frozen.iban, *options)
    customers = payer.hub.new_customer(), payee.hub.new_customer()
    untimed = Order(str(uuid.uuid4()), *customers, 5_00, acceptance_time="T")
    text = render_transfer(untimed, datetime.now(UTC).date())
    payer.hub.submit(text.replace("<AccptncDtTm>T</AccptncDtTm>", ""))
    cases = [
        ("FF01", untimed),
        ("AB06", send(payer, payee, age_s=60)),
        ("DT01", send(payer, payee, age_s=-600)),
        ("AM14", send(payer, payee, "10000.01")),
        ("AM14", send(payer, payee, "1000.01", payer.get_limited_customer("hold"))),
        ("MS03", send(payer, payee, debtor=frozen)),
    ]
    for code, order in cases:
        assert payer.hub.wait_for_status(order) == ("RJCT", code)
        assert payee.hub.find_messages("offers", order.uetr) == []


def check_listed_debtor(payer, payee):
    """The debtor's account pays nothing more, under any name, until officers clear the hit."""
    blocked_minor, debtor = read_blocked_minor(payer), payer.hub.new_customer(payer.listed_name)
    blocked = pay(payer, payee, debtor=debtor, status="BLCK")
    wait_until_blocked(payer, blocked_minor + 5_00)
    hit, debtor = find_open_hit(payer, debtor.name), replace(debtor, name="Pia Ehrlich")
    assert payer.hub.wait_for_status(order := send(payer, payee, debtor=debtor)) == ("RJCT", "MS03")
    assert payee.hub.find_messages("offers", order.uetr) == []
    for officer in "olga", "omar":
        assert ("RJCT", "MS03") not in payer.hub.list_statuses(blocked)
        decide(payer, officer, "clear", hit)
    (payment,) = payer.staff["olga"].fetch(f"/v1/cases/{hit.case}")["stopped_payments"]
    assert payment["phase"] == "needs_lift"
    for officer in "olga", "omar":
        assert ("RJCT", "MS03") not in payer.hub.list_statuses(blocked)
        with payer.staff[officer].open_wallet() as wallet:
            wallet.lift(payment["account"], reference=bytes.fromhex(payment["reference"]))
    assert payer.hub.wait_for_status(blocked) == ("RJCT", "MS03")
    assert read_codes(payer, payee, pay(payer, payee, debtor=debtor)) == "ACSC ACSC"


def check_sanctions_hits(production):
    bank, other = production.banks
    blocked_minor = read_blocked_minor(bank)
    creditor = other.hub.new_customer(LISTED_PERSON)
    outgoing = pay(bank, other, "41.00", creditor=creditor, status="BLCK")
    incoming = pay(other, bank, "42.00", debtor=other.hub.new_customer(bank.listed_name))
    assert "release the funds" not in str(bank.query("bank", "setup", "--dry-run")["warnings"])
    check_listed_debtor(other, bank)
    assert other.hub.wait_for_offer_status(outgoing) == ("RJCT", "AB03")
    assert read_codes(other, bank, incoming) == "ACSC ACWP"
    wait_until_blocked(bank, blocked_minor + 83_00)
    assert bank.hub.find_messages("received", incoming.uetr) == []
    decide(bank, "olga", "confirm", find_open_hit(bank, LISTED_PERSON))
    hit = find_open_hit(bank, bank.listed_name)
    for officer in "olga", "omar":
        decide(bank, officer, "clear", hit)
    bank.hub.wait_for_incoming(incoming)

    def list_codes():
        return [m.status.code for m in bank.hub.find_messages("offers", incoming.uetr, "pacs.002")]

    wait_until(lambda: list_codes() == ["ACWP", "ACSC"], "the payee's hub has no ACSC")
    wait_until_blocked(bank, blocked_minor + 41_00)
    assert bank.hub.query_status(outgoing) == ("BLCK", "")


@contextmanager
def exempt_own_list(bank):
    section, setting = "[screening]\n", 'instant_exempt_lists = ["own"]\n'
    bank.edit_settings(lambda text: text.replace(section, section + setting))
    try:
        bank.apply_settings()
        bank.sign_screening_changes()
        yield
    finally:
        bank.edit_settings(lambda text: text.replace(setting, ""))
        bank.apply_settings()


def check_exempt_customer(bank, other):
    customer, listed = bank.hub.new_customer(), other.hub.new_customer(bank.listed_name)
    bank.add_payee(customer.name, bank.settlement_account, customer.iban)
    outgoing = pay(bank, other, debtor=customer, creditor=listed)
    assert read_codes(bank, other, outgoing) == "ACSC ACSC"
    incoming = pay(other, bank, debtor=listed, creditor=customer)
    assert read_codes(other, bank, incoming) == "ACSC ACSC"
    bank.hub.wait_for_incoming(incoming)
