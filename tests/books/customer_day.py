"""A day on which several customers pay and are paid through one settlement account."""

from tallystick.network.proofs.receipts import Status
from tallystick.services.compliance.holds import query_held_payments
from tallystick.services.compliance.screening.hits import (
    BlockedPayment,
    ListMatch,
    ScreenedParty,
)
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.iso.messages.customer_limits import CustomerLimit
from tallystick.services.iso.store.limit_usage import store_limits
from tallystick.services.personal_data.identifiers import iban_identifier
from tests.books.hub_customers import BAKER, ERIKA, MAX, HubBank, make_order
from tests.books.ledgers import ALDER

NORA = "Nora Lindqvist", "DE89370400440532013000"
GARAGE = "Garage Moreau", "FR7630006000011234567890189"
LISTED = "Varnik Trading", "GB29NWBK60161331926819"


async def run_customer_day(bank: HubBank) -> None:
    """Erika's fourth payment and Max's third are held, and so is Nora's first, to a listed company.

    Only Max has ledger accounts.
    """
    bank.set_rules("amount > 950", fields='action = "hold"')
    bank.set_limits(
        CustomerLimit("USD", "4000", "5000"), CustomerLimit("USD", "", "8000", customer=MAX[1])
    )
    await bank.database.write(store_limits, bank.vault, bank.limits)
    await bank.screening.name(bank.checking, *MAX)
    bank.link_accounts()
    await bank.receive(GARAGE, ERIKA, 3_000)
    await bank.receive(BAKER, MAX, 70, bank.checking)
    await bank.store_incoming(make_order(GARAGE, 666, ERIKA))  # never paid
    await bank.pay(make_order(ERIKA, 900), make_order(ERIKA, 910), make_order(ERIKA, 50, GARAGE))
    await bank.pay(make_order(MAX, 20), bank.make_payment(bank.savings, 30_00))
    held = make_order(ERIKA, 990), make_order(MAX, 960), make_order(NORA, 2_500, LISTED)
    assert await bank.pay(*held) == [Status.HELD] * 3
    await bank.pay(make_order(ERIKA, 400), make_order(ERIKA, 5, GARAGE), make_order(MAX, 7, GARAGE))

    hold = (await bank.books.run_query(query_held_payments, bank.officer.viewer)).cases[-1]
    account, now_ms = bank.settlement.account, bank.ledger.now_ms
    party = ScreenedParty(LISTED[0], "creditor", iban_identifier(LISTED[1]), LISTED[1:])
    match = ListMatch("OFAC", "7", bytes(16), "VARNIK TRADING", 100, ("same name",), ())
    blocked = BlockedPayment(hold.digest, account, hold.payment.id, "USD", 2_500_00, now_ms)
    finding = Finding(ALDER, party, (match,), account, blocked)
    await bank.database.write(record_findings, bank.vault, [finding], now_ms)
    await bank.pay(make_order(MAX, 333, name="pacs.009.001.08"))  # the bank's own transfer
