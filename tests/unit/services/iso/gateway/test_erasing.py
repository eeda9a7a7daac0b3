"""After a person named in messages is erased, a store backup and the current keys reveal nothing
that names them.
"""

import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from tallystick.services.books.database import open_database
from tallystick.services.books.erasure import erase
from tallystick.services.iso import store
from tallystick.services.iso.personal_records import GATEWAY_RECORDS
from tallystick.services.iso.responses import Reply
from tallystick.services.iso.stored_messages import ANSWER, PURPOSE, people_of
from tallystick.services.personal_data.record_kinds import DataSubject
from tests.unit.network.iso20022.samples import IBAN, UETR, account, document, party
from tests.unit.services.iso.gateway.stage import hub, payment, uetrs

NAME = "Erika Mustermann"
HERS = document().replace("Müller &amp; Söhne", NAME)
REPEATED = (
    f"<OrgnlTxRef><Dbtr><Pty><Nm>{NAME}</Nm></Pty></Dbtr>{account('DbtrAcct')}</OrgnlTxRef></TxInf>"
)
WHY = f"</Rsn><AddtlInf>{NAME} asks for it</AddtlInf>"
FILES = {
    "her payment": [HERS],
    "her orders": [document("pain.001.001.09").replace("Müller", NAME)],
    "a return that names her": [HERS, document("pacs.004.001.09").replace("</Rsn>", WHY)],
    "a recall that names her": [HERS, document("camt.056.001.08").replace("</Rsn>", WHY)],
    "a question about a payment that is not here": [
        document("pacs.028.001.03").replace("</TxInf>", REPEATED)
    ],
    "a report": [HERS, document("camt.060.001.05")],
}


@pytest.fixture
async def bank(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with hub(tmp_path, database) as made:
        yield made
    await database.close()


def backup(bank):
    """Return all encrypted records in the store."""
    with closing(sqlite3.connect(bank.folder / "books.sqlite")) as rows:
        messages = rows.execute("SELECT people, sealed, ? FROM iso_messages", [PURPOSE])
        answers = rows.execute(
            "SELECT people, a.sealed, ? FROM iso_answers a JOIN iso_messages ON number = message",
            [ANSWER],
        )
        return [(people_of(people), *rest) for people, *rest in [*messages, *answers]]


def opened(bank, sealed) -> bytes:
    return b"".join(filter(None, bank.vault.open_many(sealed)))


async def forget(bank, typed: str) -> None:
    (person,) = bank.vault.meant(typed)
    books = SimpleNamespace(keys=bank.vault, database=bank.database)
    await erase(books, [GATEWAY_RECORDS], DataSubject(*bank.vault.same(person)), wait_s=0)


@pytest.mark.control(
    "GDPR 17",
    "after erasure, no ISO 20022 message, response or report that names the data subject can be decrypted",
)
@pytest.mark.parametrize("files", FILES.values(), ids=FILES)
async def test_nothing_opens_that_names_her(bank, files):
    await bank.take(payment(*uetrs(1)).replace(IBAN, "DE02120300000000202051"))
    for each in files:
        assert (await bank.take(each)).new
    for row in await bank.database.read(store.due, bank.now_ms, 500):
        if row.name.startswith("camt.060"):
            await bank.answers.end([Reply(row, "RPRT", "report", f"<Nm>{NAME}</Nm>".encode())])
    await bank.work()
    for file in bank.out.glob("*.xml"):
        file.unlink()  # collected by the bank's system
    old = backup(bank)
    assert NAME.encode() in opened(bank, old)

    await forget(bank, NAME)
    assert NAME.encode() not in opened(bank, old)
    assert "Müller".encode() in opened(bank, old), "another customer's payment stays"
    assert None not in bank.vault.open_many(backup(bank)), "her rows are deleted"
    assert bank.vault.meant(NAME) == bank.vault.meant(IBAN) == []


async def test_somebody_for_whom_a_payment_is_made_is_found_apart_from_his_namesake(bank):
    for_her = document().replace(UETR, *uetrs(1)).replace(IBAN, "DE02120300000000202051")
    await bank.take(HERS, for_her.replace("<Dbtr>", party("UltmtDbtr", NAME) + "<Dbtr>"))
    assert len(bank.vault.meant(NAME)) == 2
    await forget(bank, f"name:{NAME}")
    assert bank.vault.meant(NAME) == bank.vault.meant(IBAN) != []
    assert b"UltmtDbtr" not in opened(bank, backup(bank))


async def test_an_account_at_a_bank_without_a_bic_tells_namesakes_apart(bank):
    member = (
        "<ClrSysMmbId><ClrSysId><Cd>USABA</Cd></ClrSysId><MmbId>011000015</MmbId></ClrSysMmbId>"
    )
    text = HERS.replace("<DbtrAgt><FinInstnId><BICFI>BANKDEFF</BICFI>", f"<DbtrAgt><FinInstnId>{member}")  # fmt: skip
    for number, uetr in enumerate(uetrs(2)):
        own = f"<Othr><Id>471{number}</Id></Othr>"
        await bank.take(text.replace(UETR, uetr).replace(f"<IBAN>{IBAN}</IBAN>", own))
    assert len(bank.vault.meant(NAME)) == 2
    assert len(bank.vault.meant("4711")) == 1
