"""A customer's file is recognised by its debited account and its MsgId, also after an upgrade."""

from dataclasses import replace

import pytest

from tallystick.network.iso20022.messages import read_in_parts
from tallystick.services.iso import store
from tallystick.services.iso.message_ids import key_of, legacy_key_of
from tallystick.services.iso.stored_messages import rows_for
from tests.unit.network.iso20022.samples import account, document
from tests.unit.services.iso.gateway.stage import hub

FILE = document("pain.001.001.09")
OTHER_CUSTOMER = FILE.replace(account("DbtrAcct"), account("DbtrAcct", "DE02120300000000202051"))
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
    new = [replace(row, key=legacy_key_of(message)) for row, message in rows]
    await bank.database.keep(store.add, 1, new, bank.now_ms)
    await bank.database.keep(store.release, 1, bank.now_ms)


@pytest.fixture(params=["this release", "an earlier release"])
async def after(request, tmp_path, database):
    """Return a function that has a file received and paid, and returns the gateway."""
    async with hub(tmp_path, database) as bank:

        async def after(text: str):
            await (bank.take(text) if "this" in request.param else store_as_released(bank, text))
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


async def test_the_same_file_with_a_new_creation_time_gets_its_first_answers(after):
    bank = await after(FILE)
    first = {file.name: file.read_bytes() for file in bank.out.glob("*.xml")}
    taken = await bank.take(RESTAMPED)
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
        (FILE.replace("Anna Blau", "Anna Rot"), OTHER_CUSTOMER),
    ],
    ids=["reordered", "shortened", "changed"],
)
async def test_other_orders_under_a_used_message_id_pay_nothing(after, batches):
    bank = await after(with_batches(FILE, OTHER_CUSTOMER))
    assert (await bank.take(with_batches(*batches))).bad.reason == "DU01"
    await bank.work()
    assert len(bank.payments.paid) == 4


async def test_another_initiating_party_does_not_make_a_new_payment(tmp_path, database):
    async with hub(tmp_path, database) as bank:
        await bank.take(FILE)
        taken = await bank.take(FILE.replace("<InitgPty><Nm>Müller", "<InitgPty><Nm>Tax Office"))
        assert (taken.bad, taken.new) == (None, 0)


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
