"""A customer's file is recognised by its debited account and its MsgId, also after an upgrade."""

from dataclasses import replace

import pytest
from sqlalchemy import text as sql

from tallystick.network.iso20022.messages import read_in_parts
from tallystick.services.iso import intake, legacy_orders, store
from tallystick.services.iso.message_ids import key_of, legacy_key_of
from tallystick.services.iso.stored_messages import rows_for
from tests.unit.network.iso20022.samples import account, document
from tests.unit.services.iso.gateway.stage import hub, uetrs

FILE = document("pain.001.001.09")
OTHER_CUSTOMER = FILE.replace(account("DbtrAcct"), account("DbtrAcct", "DE02120300000000202051"))
OTHER_INITIATOR = FILE.replace("<InitgPty><Nm>Müller", "<InitgPty><Nm>Tax Office")
RESTAMPED = FILE.replace("T09:00:00Z", "T09:05:00Z")


def with_batches(*files: str) -> str:
    """Return one message with the batches of these files."""
    batches = (each[each.index("<PmtInf>") : each.index("</CstmrCdtTrfInitn>")] for each in files)
    head = FILE[: FILE.index("<PmtInf>")].replace("<CtrlSum>41</CtrlSum>", "")
    head = head.replace("<NbOfTxs>2<", f"<NbOfTxs>{2 * len(files)}<")
    return f"{head}{''.join(batches)}</CstmrCdtTrfInitn></Document>"


async def store_as_released(bank, text: str) -> None:
    """Store a file under the keys that earlier releases gave to it."""
    messages = list(read_in_parts([text.encode()]))
    rows = zip(rows_for(bank.vault, messages, {}), messages, strict=True)
    new = [replace(row, key=legacy_key_of(message) or row.key) for row, message in rows]
    await bank.database.keep(store.add, 1, new, bank.now_ms)
    await bank.database.keep(store.release, 1, bank.now_ms)


def remove_index(connection) -> None:
    """Return the schema to its state before the upgrade."""
    connection.execute(sql("DROP TABLE iso_legacy_orders"))
    for table in ("iso_messages", "passed_messages"):
        for column in ("end_to_end_token", "reference_token"):
            connection.execute(sql(f"DROP INDEX {table}_{column}"))
            connection.execute(sql(f"ALTER TABLE {table} DROP COLUMN {column}"))
    connection.execute(sql("DELETE FROM kept_version WHERE version_num = 'message_search'"))
    connection.execute(sql("INSERT INTO kept_version VALUES ('iso_gateway'), ('passed1')"))


async def restart(bank) -> None:
    bank.vault.close()
    await bank.start()


async def upgrade_with(bank, *texts: str) -> None:
    """Start on a store in which an earlier release has paid these files."""
    for text in texts:
        await store_as_released(bank, text)
    await bank.work()
    await bank.database.keep(remove_index)
    await restart(bank)


@pytest.fixture(params=["this release", "an earlier release"])
async def after(request, tmp_path, database):
    """Return a function that has a file received and paid, and returns the gateway."""
    async with hub(tmp_path, database) as bank:

        async def after(text: str):
            await (bank.take(text) if "this" in request.param else upgrade_with(bank, text))
            await bank.work()
            assert set(bank.statuses().values()) == {"ACSC"}
            return bank

        yield after


def test_keys_never_change():
    """They are ids on the ledger. The legacy one was computed by release 72ae21c."""
    order = next(read_in_parts([FILE.encode()]))
    assert (
        legacy_key_of(order).hex()
        == "000000000000000000000000000000006b868ca23b7b45faaf1fa1dc3b452593"
    )
    assert key_of(order).hex() == "000000000000000000000000000000000930e908f4664f1bb1d29d093c788bc7"


@pytest.mark.parametrize("resent", [RESTAMPED, OTHER_INITIATOR], ids=["time", "initiator"])
async def test_the_same_file_with_a_new_header_gets_its_first_answers(after, resent):
    bank = await after(FILE)
    first = {file.name: file.read_bytes() for file in bank.out.glob("*.xml")}
    taken = await bank.take(resent)
    await bank.work()
    answers = (await bank.answers.of(taken.repeated)).values()
    assert {f"{id_}.xml": content for ((id_, content),) in answers} == first
    assert len(bank.payments.paid) == 2


async def test_two_customers_with_one_name_and_message_id_are_both_paid_once(after):
    bank = await after(FILE)
    for text in (OTHER_CUSTOMER, OTHER_CUSTOMER, FILE):
        assert (await bank.take(text)).bad is None
        await bank.work()
        assert len(bank.payments.paid) == 4


@pytest.mark.parametrize(
    "batches",
    [
        (OTHER_CUSTOMER, FILE),
        (OTHER_CUSTOMER,),
        (FILE, OTHER_CUSTOMER, FILE),
        (FILE.replace("</EndToEndId>", f"</EndToEndId><UETR>{uetrs(1)[0]}</UETR>", 1),),
        (FILE.replace("Anna Blau", "Anna Rot"), OTHER_CUSTOMER),
    ],
    ids=["reordered", "shortened", "extended", "with a UETR", "changed"],
)
@pytest.mark.parametrize("initiator", ["Müller", "Tax Office"])
async def test_other_orders_under_a_used_message_id_pay_nothing(after, batches, initiator):
    bank = await after(with_batches(FILE, OTHER_CUSTOMER))
    resent = with_batches(*batches).replace("<InitgPty><Nm>Müller", f"<InitgPty><Nm>{initiator}")
    assert (await bank.take(resent)).bad.reason == "DU01"
    await bank.work()
    assert len(bank.payments.paid) == 4


async def test_indexing_continues_after_a_crash(tmp_path, database, monkeypatch):
    monkeypatch.setattr(store, "TOGETHER_MAX", 2)
    monkeypatch.setattr(intake, "MESSAGES_PER_TRANSACTION", 2)
    file, index, batches = with_batches(FILE, OTHER_CUSTOMER, FILE), legacy_orders._index, []

    def dying(connection, keys, locations):
        index(connection, keys, locations)
        batches.append(keys)
        if len(batches) == 2:
            raise RuntimeError("interrupted")

    monkeypatch.setattr(legacy_orders, "_index", dying)
    async with hub(tmp_path, database) as bank:
        with pytest.raises(RuntimeError, match="interrupted"):
            await upgrade_with(bank, file)
        await restart(bank)
        await restart(bank)
        assert len(batches) == 5, (
            "seven rows make four batches, and only the failed one is repeated"
        )
        taken = await bank.take(file.replace("<InitgPty><Nm>Müller", "<InitgPty><Nm>Tax Office"))
        await bank.work()
        assert (taken.bad, len(taken.repeated), len(bank.payments.paid)) == (None, 6, 6)


@pytest.mark.parametrize(("erased", "is_indexed"), [(1, False), (1, True), (2, True)])
async def test_a_legacy_file_with_erased_orders_pays_nothing(
    tmp_path, database, erased, is_indexed
):
    keys = [legacy_key_of(order) for order in read_in_parts([FILE.encode()])][:erased]
    async with hub(tmp_path, database) as bank:
        await upgrade_with(bank, FILE)
        await database.keep(store.forget, keys)
        if not is_indexed:
            await upgrade_with(bank)
        assert (await bank.take(OTHER_INITIATOR)).bad.reason == "DU01"


@pytest.mark.parametrize("resent", [0, 1])
async def test_either_of_two_legacy_files_with_one_msgid_is_recognised(tmp_path, database, resent):
    files = FILE, OTHER_INITIATOR.replace("Anna Blau", "Anna Rot")
    async with hub(tmp_path, database) as bank:
        await upgrade_with(bank, *files)
        taken = await bank.take(files[resent])
        await bank.work()
        assert (taken.bad, len(taken.repeated), len(bank.payments.paid)) == (None, 2, 4)


@pytest.mark.parametrize(
    ("name", "is_configured", "answer", "refusal"),
    [
        ("pain.001.001.03", False, "pain.002.001.03", "pain.002.001.03"),
        ("pain.001.001.09", False, "pacs.002.001.10", "admi.002.001.01"),
        ("pain.001.001.09", True, "pain.002.001.10", "pain.002.001.10"),
    ],
)
async def test_the_answer_depends_on_version_and_setting(
    tmp_path, database, name, is_configured, answer, refusal
):
    async with hub(tmp_path, database) as bank:
        bank.answers._pain_002 = is_configured
        await bank.take(document(name))
        await bank.work()
        assert [f"xsd:{answer}" in it.read_text() for it in bank.out.glob("*.xml")] == [True, True]
        taken = await bank.take(document(name).replace("20.50", "20.505"))
        assert f"xsd:{refusal}".encode() in await bank.answers.refuse_file(taken.bad, "run.xml")
