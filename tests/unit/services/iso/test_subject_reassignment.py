"""When two merged people are separated, each message goes to the person whose account it names."""

from types import SimpleNamespace

from tallystick.services.books import person_separation
from tallystick.services.books.database import open_database
from tallystick.services.books.erasure import erase
from tallystick.services.iso.personal_records import GATEWAY_RECORDS
from tallystick.services.personal_data.identifiers import iban_mark
from tallystick.services.personal_data.record_kinds import DataSubject
from tests.books.keys import share_one_key
from tests.unit.network.iso20022.samples import IBAN, document
from tests.unit.services.iso.gateway.stage import hub, payment, uetrs
from tests.unit.services.iso.gateway.test_erasing import HERS, NAME, WHY, backup, opened

HIS = "DE02120300000000202051"


async def test_her_payment_and_its_recall_leave_with_her_and_his_payment_stays(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with hub(tmp_path, database) as bank:
        vault, books = bank.vault, SimpleNamespace(keys=bank.vault, database=database)
        share_one_key(vault, iban_mark(HIS), iban_mark(IBAN))
        await bank.take(payment(*uetrs(1)).replace(IBAN, HIS))
        await bank.take(HERS)
        await bank.take(document("camt.056.001.08").replace("</Rsn>", WHY))
        await bank.work()

        await person_separation.separate(
            books, [GATEWAY_RECORDS], *vault.meant(IBAN), {iban_mark(IBAN)}
        )
        he, she = (DataSubject(*vault.same(*vault.meant(each))) for each in (HIS, IBAN))
        his, hers = [await database.read(_names, vault, each) for each in (he, she)]
        assert (his, hers) == (["pacs.008.001.08"], ["pacs.008.001.08", "camt.056.001.08"])

        await erase(books, [GATEWAY_RECORDS], he, wait_s=0)
        assert None not in vault.open_many(backup(bank))
        assert NAME.encode() in opened(bank, backup(bank))
        assert HIS.encode() not in opened(bank, backup(bank))
    await database.close()


def _names(connection, vault, subject):
    return [each.says["message"] for each in GATEWAY_RECORDS.about(connection, vault, subject)]
