"""After a person named in messages is erased, a store backup and the current keys reveal nothing
that names them.
"""

from types import SimpleNamespace

import pytest
from sqlalchemy import delete

from tallystick.services.iso.delivery.responses import Reply
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.payment.other_forms import OtherForms
from tallystick.services.iso.payment.uetr_requirement import UetrRequirement
from tallystick.services.iso.status.markers import Refusal
from tallystick.services.iso.store import message_store
from tallystick.services.personal_data.person_keys import ERASURES
from tallystick.services.personal_data.tables import ERASED
from tallystick.services.sql.connections import open_database
from tests.unit.network.iso20022.samples import (
    IBAN,
    UETR,
    account_xml,
    parse_single_message,
    party_xml,
    sample_document,
    to_sepa,
)
from tests.unit.services.iso.harness import UnusedIds, make_uetrs, payment_xml, running_gateway
from tests.unit.services.iso.store.personal_records import (
    NAME,
    REASON_WITH_NAME,
    SUBJECT_PAYMENT,
    decrypt_records,
    erase_person,
    read_encrypted_records,
)

ORIGINAL_REFERENCE = f"<OrgnlTxRef><Dbtr><Pty><Nm>{NAME}</Nm></Pty></Dbtr>{account_xml('DbtrAcct')}</OrgnlTxRef></TxInf>"
FILES = {
    "her payment": [SUBJECT_PAYMENT],
    "her orders": [sample_document("pain.001.001.09").replace("Müller", NAME)],
    "a return that names her": [
        SUBJECT_PAYMENT,
        sample_document("pacs.004.001.09").replace("</Rsn>", REASON_WITH_NAME),
    ],
    "a recall that names her": [
        SUBJECT_PAYMENT,
        sample_document("camt.056.001.08").replace("</Rsn>", REASON_WITH_NAME),
    ],
    "a question about a payment that is not here": [
        sample_document("pacs.028.001.03").replace("</TxInf>", ORIGINAL_REFERENCE)
    ],
    "a report": [SUBJECT_PAYMENT, sample_document("camt.060.001.05")],
}


@pytest.fixture
async def gateway(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with running_gateway(tmp_path, database) as harness:
        yield harness
    await database.close()


@pytest.mark.control(
    "GDPR 17",
    "after erasure, no ISO 20022 message, response or report that names the data subject can be decrypted",
)
@pytest.mark.parametrize("files", FILES.values(), ids=FILES)
async def test_erased_subject_cannot_be_decrypted_from_backup(gateway, files):
    await gateway.take(payment_xml(*make_uetrs(1)).replace(IBAN, "DE02120300000000202051"))
    for text in files:
        assert (await gateway.take(text)).new
    for row in await gateway.database.read(message_store.read_due_messages, gateway.now_ms, 500):
        if row.name.startswith("camt.060"):
            await gateway.answers.send_final_replies(
                [Reply(row, "RPRT", "report", f"<Nm>{NAME}</Nm>".encode())]
            )
    await gateway.process_due()
    for file in gateway.out.glob("*.xml"):
        file.unlink()  # collected by the bank's system
    old_records = read_encrypted_records(gateway)
    assert NAME.encode() in decrypt_records(gateway, old_records)

    await erase_person(gateway, NAME)
    assert NAME.encode() not in decrypt_records(gateway, old_records)
    assert "Müller".encode() in decrypt_records(gateway, old_records), (
        "another customer's payment stays"
    )
    assert None not in gateway.vault.decrypt_many(read_encrypted_records(gateway)), (
        "her rows are deleted"
    )
    assert gateway.vault.search_persons(NAME) == gateway.vault.search_persons(IBAN) == []


async def test_ultimate_debtor_is_not_merged_with_person_of_same_name(gateway):
    on_behalf = (
        sample_document().replace(UETR, *make_uetrs(1)).replace(IBAN, "DE02120300000000202051")
    )
    await gateway.take(
        SUBJECT_PAYMENT, on_behalf.replace("<Dbtr>", party_xml("UltmtDbtr", NAME) + "<Dbtr>")
    )
    assert len(gateway.vault.search_persons(NAME)) == 2
    await erase_person(gateway, f"name:{NAME}")
    assert gateway.vault.search_persons(NAME) == gateway.vault.search_persons(IBAN) != []
    assert b"UltmtDbtr" not in decrypt_records(gateway, read_encrypted_records(gateway))


async def test_people_with_same_name_are_distinguished_by_non_iban_accounts(gateway):
    member = (
        "<ClrSysMmbId><ClrSysId><Cd>USABA</Cd></ClrSysId><MmbId>011000015</MmbId></ClrSysMmbId>"
    )
    text = SUBJECT_PAYMENT.replace(
        "<DbtrAgt><FinInstnId><BICFI>BANKDEFF</BICFI>", f"<DbtrAgt><FinInstnId>{member}"
    )
    for number, uetr in enumerate(make_uetrs(2)):
        account_xml = f"<Othr><Id>471{number}</Id></Othr>"
        await gateway.take(text.replace(UETR, uetr).replace(f"<IBAN>{IBAN}</IBAN>", account_xml))
    assert len(gateway.vault.search_persons(NAME)) == 2
    assert len(gateway.vault.search_persons("4711")) == 1


async def test_hub_is_told_of_each_response_that_an_erasure_removes(gateway):
    gateway.outbox.folder = None
    await gateway.take(SUBJECT_PAYMENT)
    await gateway.take(sample_document("camt.060.001.05"))
    rows = await gateway.database.read(message_store.read_due_messages, gateway.now_ms, 500)
    await gateway.answers.send_final_replies([Reply(rows[-1], "RPRT", "report", NAME.encode())])
    await gateway.answers.publish_unstored({"rejection": NAME.encode()})
    await erase_person(gateway, NAME)
    await gateway.outbox.fetch("out", 10)
    notices = (await gateway.outbox.fetch("out", 10)).values()
    for name, notice in zip((b">report<", b">rejection<"), notices, strict=True):
        assert (name in notice, b"its status" in notice, NAME.encode() in notice) == (
            True,
            True,
            False,
        )


async def test_hub_is_told_of_each_unpaid_order_that_an_erasure_removes(gateway):
    gateway.outbox.folder = None
    await gateway.take(*FILES["her orders"])
    rows = await gateway.database.read(message_store.read_due_messages, gateway.now_ms, 500)
    await erase_person(gateway, NAME)
    await gateway.outbox.fetch("out", 10)
    notices = (await gateway.outbox.fetch("out", 10)).values()
    assert len(notices) == 2
    assert all(row.key[16:].hex().encode() in b"".join(notices) for row in rows[:2])


class RecordedMarkers(UnusedIds):
    def __init__(self) -> None:
        self.uses = {}

    async def look_up(self, ids):
        return {id_: self.uses.get(id_, use) for id_, use in (await super().look_up(ids)).items()}

    async def reserve_unused_ids(self, markers, _account):
        self.uses = await super().reserve_unused_ids(markers) | self.uses
        return await self.look_up([marker.id for marker in markers])


@pytest.mark.parametrize("restored", ["store", "keys"])
async def test_erased_payment_without_a_marker_is_not_paid_again(gateway, restored):
    ledger, wallet = RecordedMarkers(), SimpleNamespace(account=b"")
    requirement = UetrRequirement(False, wallet, None, ledger)
    forms = OtherForms(wallet, ledger, ledger, gateway.database, gateway.vault, requirement)

    async def find_obstacle(text: str):
        message = parse_single_message(text)
        row = SimpleNamespace(number=1, key=derive_message_key(message), is_resolved_as_paid=None)
        lookups = await ledger.look_up([row.key])
        return (await forms.find_obstacles([(row, message)], lookups)).get(1)

    original, resend = (to_sepa(SUBJECT_PAYMENT, "T-1", uetr) for uetr in (UETR, None))
    await gateway.take(original)
    await gateway.process_due()
    await erase_person(gateway, NAME)
    if restored == "store":
        await gateway.database.write(lambda store: store.execute(delete(ERASED)).rowcount)
    else:
        gateway.vault.keys.write(lambda keys: keys.execute(delete(ERASURES)))
    verdict = await find_obstacle(resend)
    assert (verdict.status, verdict.is_unverifiable) == ("PDNG", True)
    unrelated = to_sepa(SUBJECT_PAYMENT, "T-2", None)
    assert [await find_obstacle(unrelated), await find_obstacle(original)] == [None, None]
    marker = ledger.uses[derive_message_key(parse_single_message(resend))]
    assert Refusal.decode_uetr(marker.note) == UETR
