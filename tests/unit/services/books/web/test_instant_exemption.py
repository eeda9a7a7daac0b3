"""Article 5d, from the gateway's message to the fraud service's result, in both directions."""

from itertools import count

import msgspec
import pytest

from tallystick.services.compliance.cases.signed_changes import list_changes
from tallystick.services.compliance.screening.hits import (
    FREEZE_MATCH,
    FROZEN_CUSTOMER,
    ScreenedParty,
    add_hit,
)
from tallystick.services.compliance.screening.policy import Exemption, Policy
from tallystick.services.compliance.screening.requests import delete_requests, inbound_message_key
from tallystick.services.compliance.stops.orders import confirm_hit
from tallystick.services.fraud.screening.embargoes import replace_embargoes
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_import import import_list
from tallystick.services.iso.messages.instant_terms import is_instant
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.offer_state import Offer
from tallystick.services.iso.store.offer_store import add_offers
from tallystick.services.personal_data.identifiers import iban_identifier
from tallystick.services.personal_data.payee_directory import add_payees
from tallystick.services.personal_data.payee_entry import Payee
from tests.books.hub_customers import party_xml
from tests.books.ledgers import ALDER, BIRCH
from tests.books.receiving_bank import make_iban, open_receiving_bank
from tests.books.reviewers import clear_signed
from tests.unit.network.iso20022 import samples
from tests.unit.services.fraud.screening.review_desk import OLGA, OMAR, Desk
from tests.unit.services.iso.instant_samples import INSTANT

CUSTOMER, EXEMPT, OTHER = "Henrike Aldous", "Ravenko Stellmire", "Quarnwick Metals"


class ExemptingBank:
    """Each payment has a new counterparty, who is on the exempt list."""

    def __init__(self, gateway, is_incoming):
        self.gateway, self.is_incoming, self.serials = gateway, is_incoming, count()
        self.desk = Desk(gateway.bank.screening, None)
        self.write(
            import_list, ALDER, "un", SanctionsList((ListEntry("1", "organization", OTHER),)), 1
        )
        gateway.bank.import_name(EXEMPT)
        gateway.ledger.seal(gateway.ledger.make_issue(gateway.birch, 1_000_00, "EUR"))
        routes = {"BANKDEFF": gateway.birch, "BANKNL2A": gateway.ledger.open(BIRCH)}
        entries = [Payee(bic, holder.account, bic=bic) for bic, holder in routes.items()]
        assert self.write(add_payees, gateway.vault, ALDER, entries, [], "test", 1).added
        self.propose("test")

    def write(self, *arguments):
        return self.gateway.run(self.gateway.database.write(*arguments))

    def propose(self, *lists):
        self.gateway.run(self.desk.set_up(exempt_lists=lists))
        self.gateway.restart()
        self.gateway.screening.is_instant = lambda _row, message: is_instant(message)

    def add_customer(self):
        return CUSTOMER, self.add_account({CUSTOMER: ""})

    def add_account(self, customer_numbers):
        account, iban = self.gateway.account.account, make_iban()
        entries = [
            Payee(name, account, iban, customer_number=number)
            for name, number in customer_numbers.items()
        ]
        assert self.write(
            add_payees, self.gateway.vault, ALDER, entries, [account], "test", 1
        ).added
        return iban

    def open_hit(self, party, role="debtor", matches=()):
        mark = iban_identifier(party[1])
        screened = ScreenedParty(party[0], role, mark, (mark,))
        return self.write(add_hit, self.gateway.vault, ALDER, screened, matches, 1)

    def passes(self, customer, other=None, *, is_instant=True, ultimate="", asset="EUR", edits=()):
        other = other or (EXEMPT, make_iban())
        debtor, creditor = (other, customer) if self.is_incoming else (customer, other)
        agents = samples.agent_xml("DbtrAgt", "BANKDEFF") + samples.agent_xml("CdtrAgt", "BANKFRPP")
        parties = party_xml("Dbtr", *debtor) + agents + party_xml("Cdtr", *creditor)
        parties += ultimate and f"<UltmtCdtr><Nm>{ultimate}</Nm></UltmtCdtr>"

        def edit(text):
            text = text.replace(samples.CUSTOMERS, parties).replace('"EUR"', f'"{asset}"')
            text = text.replace("1250.75", "12.50")
            for old, new in edits:
                assert old in text
                text = text.replace(old, new)
            return text.replace("</PmtId>", f"</PmtId>{INSTANT}") if is_instant else text

        return self.receive(edit, is_instant, asset) if self.is_incoming else self.send(edit)

    def receive(self, edit, is_offered, asset):
        gateway, now_ms = self.gateway, self.gateway.ledger.now_ms
        incoming = gateway.announce("Müller &amp; Söhne", edit=edit, asset=asset)
        if is_offered:
            offer = Offer(incoming.message.key, incoming.uetr, now_ms + 9_000, now_ms)
            self.write(add_offers, [offer])
        # The gateway then builds the request from its own records.
        self.write(delete_requests, [inbound_message_key(gateway.birch.account, incoming.id)])
        gateway.scenario.seal("received", incoming.raw)
        gateway.deliver()
        gateway.screen()
        gateway.deliver()
        return gateway.is_delivered(incoming)

    def send(self, edit):
        gateway, run = self.gateway, self.gateway.run
        uetr = f"{next(self.serials):08}{samples.UETR[8:]}"
        text = edit(samples.sample_document()).replace(samples.UETR, uetr)
        message = samples.parse_single_message(
            text := text.replace("<MsgId>", f"<MsgId>{uetr[:8]}")
        )
        assert run(gateway.intake.ingest_file([text.encode()])).rejection is None
        key = derive_message_key(message)
        row = run(gateway.database.read(message_store.find_messages, [key]))[key]
        request = gateway.account.account, [(row, message)], gateway.ledger.now_ms, {key: ()}
        self.write(gateway.screening.add_outgoing_requests, *request)
        gateway.screen()
        return run(self.desk.bank.is_hit(gateway.account, gateway.birch, key)) is False


@pytest.fixture(params=[False, True], ids=["outgoing", "incoming"])
def bank(request, tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        yield ExemptingBank(gateway, request.param)


def test_exemption_covers_only_the_signed_lists_and_both_customers(bank):
    customer = bank.add_customer()
    for signer in OLGA, OMAR:
        assert not bank.passes(customer)
        bank.gateway.run(bank.desk.approve(signer))
    assert not bank.passes(customer, is_instant=False)
    assert not bank.passes(customer, (OTHER, make_iban()))
    assert not bank.passes(customer, ultimate=EXEMPT)
    bank.write(replace_embargoes, ALDER, ["NL"], 1)
    bank.propose("test")
    assert not bank.passes(customer, (EXEMPT, "NL91ABNA0417164300"))
    assert bank.passes(customer)
    bank.propose()
    assert not bank.passes(customer)


def replace_agent(tag, old_bic, identification):
    new = f"<{tag}><FinInstnId>{identification}</FinInstnId></{tag}>"
    return [(samples.agent_xml(tag, old_bic), new)]


def test_exemption_covers_only_euro_between_banks_in_the_eea(bank):
    bank.gateway.run(bank.desk.approve())
    customer = bank.add_customer()
    assert bank.passes(customer)
    assert bank.passes(customer, (EXEMPT, "NO9386011117947"))
    assert not bank.passes(customer, asset="USD")
    for account in "AE070331234567890123456", "CH9300762011623852957", "12345678":
        assert not bank.passes(customer, (EXEMPT, account)), account
    agents = {"DbtrAgt": "BANKDEFF", "CdtrAgt": "BANKFRPP"}
    for tag, bic in (agents | {"InstgAgt": "BANKDEFF", "InstdAgt": "BANKFRPPXXX"}).items():
        edits = replace_agent(tag, bic, "<BICFI>BANKAEAD</BICFI>")
        assert not bank.passes(customer, edits=edits), tag
    address = "<Nm>Gulf branch</Nm><PstlAdr><TwnNm>Dubai</TwnNm><Ctry>AE</Ctry></PstlAdr>"
    member = "<ClrSysMmbId><ClrSysId><Cd>DEBLZ</Cd></ClrSysId><MmbId>37040044</MmbId></ClrSysMmbId>"
    for identification in f"<BICFI>BANKDEFF</BICFI>{address}", member:
        edits = replace_agent("DbtrAgt", "BANKDEFF", identification)
        assert not bank.passes(customer, edits=edits), identification
    for bic, is_exempt in ("BANKITRM", True), ("BANKGB2L", False):
        edits = [("<Dbtr>", samples.agent_xml("IntrmyAgt1", bic) + "<Dbtr>")]
        assert bank.passes(customer, edits=edits) == is_exempt, bic
    for bank.gateway.bic in "BANKCHZZ", "":
        bank.propose("test")
        assert not bank.passes(customer)


@pytest.mark.parametrize("bank", [True], indirect=True)
def test_sender_cannot_claim_a_bic_that_the_directory_does_not_give_it(bank):
    bank.gateway.run(bank.desk.approve())
    customer = bank.add_customer()
    for bic, is_exempt in ("BANKDEFF500", True), ("BANKITRM", False), ("BANKNL2A", False):
        edits = replace_agent("InstgAgt", "BANKDEFF", f"<BICFI>{bic}</BICFI>")
        assert bank.passes(customer, edits=edits) == is_exempt, bic


@pytest.mark.parametrize("bank", [False], indirect=True)
def test_reviewers_sign_which_payments_and_lists_qualify(bank):
    (change,) = bank.write(list_changes, ALDER)
    assert "lists: test. This covers only payments in euro between banks in" in change.statement
    assert "Only lists of the EU's targeted financial restrictive measures" in change.statement


def test_exemption_of_0_6_0_keeps_the_text_that_was_signed():
    change = msgspec.json.decode('{"type":"Exemption","lists":["eu"]}', type=Exemption)
    assert Policy().build_statement(change) == (
        "Stop screening the payer and the payee of instant payments against these lists: eu. "
        "Reference: 95e0fa5907443b379726e4aa87aeea7588f9025df12e6bc6042e4639a7ff8a86"
    )


def test_exemption_needs_a_known_customer_who_is_clear_now(bank):
    gateway = bank.gateway
    gateway.run(bank.desk.approve())
    customer, suspect, frozen = (bank.add_customer() for _ in range(3))
    assert not bank.passes((CUSTOMER, make_iban()))
    assert not bank.passes(("Corner Bakery", customer[1]))
    hit = bank.open_hit(suspect)
    assert not bank.passes(suspect)
    bank.write(confirm_hit, ALDER, hit.id.hex(), 2)
    assert not bank.passes(suspect)
    bank.open_hit(frozen, FROZEN_CUSTOMER, [FREEZE_MATCH])
    assert not bank.passes(frozen)
    bank.open_hit(other := (EXEMPT, make_iban()))
    assert not bank.passes(customer, other)
    assert bank.passes(customer)
    entries = (*gateway.bank.entries, ListEntry("9", "person", CUSTOMER))
    bank.write(import_list, ALDER, "test", SanctionsList(entries), gateway.ledger.now_ms)
    assert not bank.passes(customer)  # the service has not loaded the list yet
    gateway.run(bank.desk.bank.screener.reload_lists())
    assert not bank.passes(customer)  # nor rescreened the directory


def test_exemption_needs_every_joint_holder_to_be_clear(bank):
    bank.gateway.run(bank.desk.approve())
    partner = "Tobias Wendling"
    customer = CUSTOMER, bank.add_account({CUSTOMER: "K1", partner: "K2"})
    hit = bank.open_hit((partner, bank.add_account({partner: "K2"})))
    assert not bank.passes(customer)
    bank.write(clear_signed, bank.gateway.vault, ALDER, hit.id.hex(), 2)
    assert bank.passes(customer)
    # This holder is listed, but has no hit yet.
    assert not bank.passes((CUSTOMER, bank.add_account({CUSTOMER: "K1", EXEMPT: "K3"})))
