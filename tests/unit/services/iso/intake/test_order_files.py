"""A customer's file is recognised by its debited account and its MsgId, also after an upgrade."""

from dataclasses import replace

import pytest
from alembic.operations import Operations
from alembic.runtime.migration import MigrationContext
from sqlalchemy import text as sql

from tallystick.network.iso20022.messages import iter_messages
from tallystick.services.database.migrations.versions import iso_legacy_orders
from tallystick.services.database.tables.gateway import MESSAGES, SearchTokens
from tallystick.services.iso.intake import file_intake, legacy_orders
from tallystick.services.iso.messages.message_ids import derive_legacy_key, derive_message_key
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.stored_messages import encrypt_messages
from tests.unit.network.iso20022.samples import account_xml, sample_document
from tests.unit.services.iso.harness import make_uetrs, running_gateway

FILE = sample_document("pain.001.001.09")
OTHER_CUSTOMER = FILE.replace(
    account_xml("DbtrAcct"), account_xml("DbtrAcct", "DE02120300000000202051")
)
OTHER_INITIATOR = FILE.replace("<InitgPty><Nm>Müller", "<InitgPty><Nm>Tax Office")
RESTAMPED = FILE.replace("T09:00:00Z", "T09:05:00Z")


def combine_batches(*files: str) -> str:
    """Return one message with the batches of these files."""
    batches = (text[text.index("<PmtInf>") : text.index("</CstmrCdtTrfInitn>")] for text in files)
    head = FILE[: FILE.index("<PmtInf>")].replace("<CtrlSum>41</CtrlSum>", "")
    head = head.replace("<NbOfTxs>2<", f"<NbOfTxs>{2 * len(files)}<")
    return f"{head}{''.join(batches)}</CstmrCdtTrfInitn></Document>"


async def store_with_legacy_keys(gateway, text: str) -> None:
    """Store a file under the keys that earlier releases gave to it."""
    messages = list(iter_messages([text.encode()]))
    rows = zip(encrypt_messages(gateway.vault, messages, {}), messages, strict=True)
    legacy_rows = [replace(row, key=derive_legacy_key(message) or row.key) for row, message in rows]
    await gateway.database.write_durably(message_store.add_messages, 1, legacy_rows, gateway.now_ms)
    await gateway.database.write_durably(message_store.release_file, 1, gateway.now_ms)


def migrate_legacy_orders(connection) -> None:
    """Repeat the migration that finds the stored orders, which have no search tokens yet."""
    connection.execute(sql("DROP TABLE iso_legacy_orders"))
    connection.execute(MESSAGES.update().values(SearchTokens()._asdict()))
    with Operations.context(MigrationContext.configure(connection)):
        iso_legacy_orders.upgrade()


async def restart_gateway(bank) -> None:
    bank.vault.close()
    await bank.start()


async def upgrade_after_paying(gateway, *texts: str) -> None:
    """Start on a store in which an earlier release has paid these files."""
    for text in texts:
        await store_with_legacy_keys(gateway, text)
    await gateway.process_due()
    await gateway.database.write_durably(migrate_legacy_orders)
    await restart_gateway(gateway)


@pytest.fixture(params=["this release", "an earlier release"])
async def pay_file(request, tmp_path, database):
    """Return a function that has a file received and paid, and returns the gateway."""
    async with running_gateway(tmp_path, database) as gateway:

        async def submit_and_pay(text: str):
            await (
                gateway.take(text)
                if "this" in request.param
                else upgrade_after_paying(gateway, text)
            )
            await gateway.process_due()
            assert set(gateway.read_statuses().values()) == {"ACSC"}
            return gateway

        yield submit_and_pay


def test_order_keys_are_stable():
    """They are ids on the ledger. The legacy one was computed by release 72ae21c."""
    order = next(iter_messages([FILE.encode()]))
    assert (
        derive_legacy_key(order).hex()
        == "000000000000000000000000000000006b868ca23b7b45faaf1fa1dc3b452593"
    )
    assert (
        derive_message_key(order).hex()
        == "000000000000000000000000000000000930e908f4664f1bb1d29d093c788bc7"
    )


@pytest.mark.parametrize("resent", [RESTAMPED, OTHER_INITIATOR], ids=["time", "initiator"])
async def test_resent_file_with_new_header_repeats_responses(pay_file, resent):
    gateway = await pay_file(FILE)
    first_responses = {file.name: file.read_bytes() for file in gateway.out.glob("*.xml")}
    result = await gateway.take(resent)
    await gateway.process_due()
    responses = (await gateway.answers.load_responses(result.repeated)).values()
    assert {f"{id_}.xml": content for ((id_, content),) in responses} == first_responses
    assert len(gateway.payments.paid) == 2


async def test_orders_from_two_customers_with_same_message_id_are_each_paid_once(pay_file):
    gateway = await pay_file(FILE)
    for text in (OTHER_CUSTOMER, OTHER_CUSTOMER, FILE):
        assert (await gateway.take(text)).rejection is None
        await gateway.process_due()
        assert len(gateway.payments.paid) == 4


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    "batches",
    [
        (OTHER_CUSTOMER, FILE),
        (OTHER_CUSTOMER,),
        (FILE, OTHER_CUSTOMER, FILE),
        (FILE.replace("</EndToEndId>", f"</EndToEndId><UETR>{make_uetrs(1)[0]}</UETR>", 1),),
        (FILE.replace("Anna Blau", "Anna Rot"), OTHER_CUSTOMER),
    ],
    ids=["reordered", "shortened", "extended", "with a UETR", "changed"],
)
@pytest.mark.parametrize("initiator", ["Müller", "Tax Office"])
async def test_changed_orders_with_used_message_id_pay_nothing(pay_file, batches, initiator):
    gateway = await pay_file(combine_batches(FILE, OTHER_CUSTOMER))
    resent = combine_batches(*batches).replace("<InitgPty><Nm>Müller", f"<InitgPty><Nm>{initiator}")
    assert (await gateway.take(resent)).rejection.reason == "DU01"
    await gateway.process_due()
    assert len(gateway.payments.paid) == 4


async def test_legacy_indexing_resumes_after_crash(tmp_path, database, monkeypatch):
    monkeypatch.setattr(message_store, "KEYS_PER_QUERY_MAX", 2)
    monkeypatch.setattr(file_intake, "MESSAGES_PER_TRANSACTION", 2)
    file, real_index, batches = (
        combine_batches(FILE, OTHER_CUSTOMER, FILE),
        legacy_orders._write_index,
        [],
    )

    def failing_index(connection, keys, locations):
        real_index(connection, keys, locations)
        batches.append(keys)
        if len(batches) == 2:
            raise RuntimeError("interrupted")

    monkeypatch.setattr(legacy_orders, "_write_index", failing_index)
    async with running_gateway(tmp_path, database) as gateway:
        with pytest.raises(RuntimeError, match="interrupted"):
            await upgrade_after_paying(gateway, file)
        await restart_gateway(gateway)
        await restart_gateway(gateway)
        assert len(batches) == 5, (
            "seven rows make four batches, and only the failed one is repeated"
        )
        result = await gateway.take(
            file.replace("<InitgPty><Nm>Müller", "<InitgPty><Nm>Tax Office")
        )
        await gateway.process_due()
        assert (result.rejection, len(result.repeated), len(gateway.payments.paid)) == (None, 6, 6)


@pytest.mark.parametrize(("erased", "is_indexed"), [(1, False), (1, True), (2, True)])
async def test_legacy_file_with_erased_orders_pays_nothing(tmp_path, database, erased, is_indexed):
    keys = [derive_legacy_key(order) for order in iter_messages([FILE.encode()])][:erased]
    async with running_gateway(tmp_path, database) as gateway:
        await upgrade_after_paying(gateway, FILE)
        await database.write_durably(message_store.delete_messages, keys)
        if not is_indexed:
            await upgrade_after_paying(gateway)
        assert (await gateway.take(OTHER_INITIATOR)).rejection.reason == "DU01"


@pytest.mark.parametrize("resent", [0, 1])
async def test_both_legacy_files_with_same_msgid_are_recognized(tmp_path, database, resent):
    files = FILE, OTHER_INITIATOR.replace("Anna Blau", "Anna Rot")
    async with running_gateway(tmp_path, database) as gateway:
        await upgrade_after_paying(gateway, *files)
        result = await gateway.take(files[resent])
        await gateway.process_due()
        assert (result.rejection, len(result.repeated), len(gateway.payments.paid)) == (None, 2, 4)


@pytest.mark.parametrize(
    ("name", "is_configured", "answer"),
    [
        ("pain.001.001.03", False, "pain.002.001.03"),
        ("pain.001.001.09", False, "pacs.002.001.10"),
        ("pain.001.001.09", True, "pain.002.001.10"),
    ],
)
async def test_response_type_depends_on_version_and_setting(
    tmp_path, database, name, is_configured, answer
):
    async with running_gateway(tmp_path, database) as gateway:
        gateway.answers.documents = replace(
            gateway.answers.documents, prefers_pain_002=is_configured
        )
        await gateway.take(sample_document(name))
        await gateway.process_due()
        assert [f"xsd:{answer}" in path.read_text() for path in gateway.out.glob("*.xml")] == [
            True,
            True,
        ]
        result = await gateway.take(sample_document(name).replace("20.50", "20.505"))
        assert b"xsd:admi.002.001.01" in await gateway.answers.reject_file(
            result.rejection, "run.xml"
        )
