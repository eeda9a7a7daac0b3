"""Money for a frozen or listed party is withheld, however little its message says about them."""

import re
from os import urandom
from uuid import uuid4

import msgspec
import pytest
from sqlalchemy import select

from tallystick.hub.builders import build_iban
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.compliance.cases.customer_freezes import freeze_customer
from tallystick.services.compliance.cases.freezes import FREEZE_FLAGS
from tallystick.services.database.tables.screening import REQUESTS
from tallystick.services.iso.payment.customer_restrictions import CustomerRestrictions
from tallystick.services.iso.payment.freeze_watch import FreezeWatch
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Side, State
from tallystick.wallet.history.screening_hits import HitFact, _Case, _group_alerts_by_hit
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.unit.network.iso20022.samples import UETR, agent_xml, sample_document

NAMED_AGENT = "<CdtrAgt><FinInstnId><Nm>Alder Bank</Nm></FinInstnId></CdtrAgt>"


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    with open_receiving_bank(tmp_path_factory.mktemp("creditors")) as receiving_bank:
        yield receiving_bank


def announce_credit(gateway, number):
    def replace_account(text):
        account = f"<CdtrAcct><Id><Othr><Id>{number}</Id></Othr></Id></CdtrAcct>"
        text = text.replace(agent_xml("CdtrAgt", "BANKFRPP"), NAMED_AGENT)
        assert NAMED_AGENT in text
        return re.sub("<CdtrAcct>.*</CdtrAcct>", account, text)

    return gateway.announce("Paul Roux", edit=replace_account)


def announce_return(gateway, uetr):
    text = sample_document("pacs.004.001.09").replace(UETR, uetr)
    return gateway.announce("", edit=lambda _: text)


def is_stopped(gateway, incoming):
    gateway.scenario.seal("received", incoming.raw)
    gateway.work(2)
    is_blocked = gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    assert is_blocked != gateway.is_delivered(incoming)
    return is_blocked


def freeze(gateway, mark):
    order = {"name": "", "author": "operator", "reason": "Court order.", "now_ms": 1}
    target = gateway.vault, ALDER, gateway.vault.get_or_create_person(mark)
    gateway.run(gateway.database.write_durably(freeze_customer, *target, **order))


def test_account_number_without_a_bank_code_is_frozen(gateway):
    freeze(gateway, f"iban:{build_iban('DE', '370400440000000011')}")
    freeze(gateway, "number:BANKFRPP/4711")
    for number, is_frozen in ("37040044 0000000011", True), ("4711", True), ("4712", False):
        assert is_stopped(gateway, announce_credit(gateway, number)) is is_frozen


def test_each_ledger_restriction_stops_credits_through_the_settlement_account(gateway):
    holder, bban, bank = gateway.ledger.open(ALDER), "370400440000000022", gateway.bank
    gateway.harness.index_new_blocks()
    gateway.run(bank.screening.name(holder, "Ines Kolb", build_iban("DE", bban)))
    restrictions = CustomerRestrictions(None, gateway.harness.books, gateway.vault, ALDER)
    for _ in range(2):
        incoming = announce_credit(gateway, bban)
        gateway.screen()
        raw = gateway.scenario.make_restriction(
            bank.root, holder, FREEZE_FLAGS, reference=urandom(32)
        )
        gateway.scenario.seal("frozen", raw)
        gateway.harness.index_new_blocks()
        gateway.run(FreezeWatch(restrictions, None, int)._stop_payments())
        assert is_stopped(gateway, incoming)
        gateway.run(bank.screening.clear_latest_hit())
        gateway.work()
        assert gateway.is_delivered(incoming)


def test_incoming_return_is_screened_with_the_parties_of_its_original(gateway):
    originals = [announce_credit(gateway, number) for number in ("5711", "5712")]
    originals.append(gateway.announce("Halvard Isenkrau"))
    sent = [
        item.message._replace(
            key=item.message.key._replace(side=Side.SENT), state=State.ENDED, until_ms=None
        )
        for item in originals
    ]
    rows = interbank_store.encrypt_messages(gateway.vault, sent, {})
    gateway.run(gateway.database.write(interbank_store.insert_rows, rows))
    freeze(gateway, "number:BANKFRPP/5711")
    gateway.bank.import_name("Halvard Isenkrau")
    returns = (announce_return(gateway, item.uetr) for item in originals)
    assert [is_stopped(gateway, item) for item in returns] == [True, False, True]


def test_return_needs_officers_only_if_its_original_had_a_message_that_is_lost(gateway):
    ledger = gateway.ledger
    ledger.seal(ledger.make_issue(gateway.account, 2 * AMOUNT_MINOR))
    for root in bytes(32), urandom(32):
        fields = {
            "payment_id": derive_payment_id("pacs.008", uetr := str(uuid4())),
            "payload_root": root,
        }
        gateway.scenario.seal(
            "paid", ledger.make_transfer(gateway.account, gateway.birch, AMOUNT_MINOR, **fields)
        )
        gateway.harness.index_new_blocks()
        assert is_stopped(gateway, returned := announce_return(gateway, uetr)) is any(root)
    gateway.bank.decide(f"Payment {uetr}", "clear_hit")
    gateway.work()
    assert gateway.is_delivered(returned)


def test_return_with_lost_names_is_stopped_although_it_was_screened_early(gateway):
    returned = announce_return(gateway, str(uuid4()))
    gateway.screen()
    gateway.scenario.seal("received", returned.raw)
    gateway.work(2)
    assert not gateway.is_delivered(returned)


def test_new_list_applies_to_an_announced_return_with_lost_names(gateway):
    returned = announce_return(gateway, str(uuid4()))
    query = select(REQUESTS.c.lists).filter_by(commitment=returned.message.root)
    digests = set()
    for name in ("Oskel Varnik", "Dorota Velsk"):
        gateway.bank.import_name(name)
        gateway.screen()
        digests.add(gateway.run(gateway.database.read(lambda connection: connection.scalar(query))))
    assert len(digests) == 2


def test_hit_shows_every_role_of_its_party(gateway):
    name = "Oskel Varnik"
    gateway.bank.import_name(name)
    first = f"<UltmtDbtr><Nm>{name}</Nm></UltmtDbtr><InitgPty><Nm>{name}</Nm></InitgPty><Dbtr>"
    second = f"</CdtrAcct><UltmtCdtr><Nm>{name}</Nm></UltmtCdtr>"
    for edit in (
        lambda text: text.replace("<Dbtr>", first).replace("2026-117", name),
        lambda text: text.replace("</CdtrAcct>", second),
    ):
        assert is_stopped(gateway, gateway.announce("Paul Roux", edit=edit))
    path, _ = gateway.bank.find_hit(name)
    (hit,) = _group_alerts_by_hit(msgspec.convert(gateway.bank.read_json(f"/v1{path}"), _Case))
    roles = "ultimate debtor, initiating party, remittance text, ultimate creditor"
    assert HitFact("Role", roles) in hit.facts
    shown = re.search(r"Role (.*?) Found", " ".join(gateway.bank.sign_in().open(path).text.split()))
    assert set(shown[1].split(", ")) == set(roles.split(", "))
