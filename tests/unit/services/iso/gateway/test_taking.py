"""A message file is accepted completely or not at all, and each payment is accepted once."""

import re

import pytest

from tallystick.network.iso20022.messages import read_in_parts
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.services.iso.amounts import amount_of
from tallystick.services.iso.message_ids import derived_uetr, key_of
from tests.unit.network.iso20022.samples import HEADER, UETR, document, one
from tests.unit.services.iso.gateway.stage import hub, payment, uetrs


async def test_each_payment_of_a_file_is_paid_and_answered_once(tmp_path, database):
    ids = uetrs(3)
    async with hub(tmp_path, database) as bank:
        taken = await bank.take(*map(payment, ids))
        await bank.work()
        assert (taken.new, taken.repeated, taken.bad) == (3, [], None)
        assert bank.statuses() == dict.fromkeys(ids, "ACSC")
        assert len(bank.payments.paid) == 3


async def test_a_file_that_is_bad_at_its_end_pays_nothing(tmp_path, database):
    async with hub(tmp_path, database) as bank:
        taken = await bank.take(*map(payment, uetrs(3)), payment(uetrs(4)[3], "12.505"))
        await bank.work()
        assert "too many decimal places: EUR allows 2" in taken.bad.sentence
        assert bank.payments.paid == []
        again = await bank.take(*map(payment, uetrs(3)))
        assert (again.new, again.repeated) == (3, [])


async def test_the_same_file_again_gets_its_first_answers_and_pays_nothing(tmp_path, database):
    ids = uetrs(3)
    async with hub(tmp_path, database) as bank:
        await bank.take(*map(payment, ids))
        await bank.work()
        first = {file.name: file.read_bytes() for file in bank.out.glob("*.xml")}
        for file in bank.out.glob("*.xml"):
            file.unlink()
        bank.now_ms += 86_400_000
        taken = await bank.take(*map(payment, ids))
        await bank.answers.repeat(taken.repeated)
        await bank.work()
        assert (taken.new, len(taken.repeated)) == (0, 3)
        assert {file.name: file.read_bytes() for file in bank.out.glob("*.xml")} == first
        assert len(bank.payments.paid) == 3


async def test_other_content_under_a_known_uetr_is_refused_and_the_first_answer_stays(
    tmp_path, database
):
    (id_,) = uetrs(1)
    async with hub(tmp_path, database) as bank:
        await bank.take(payment(id_))
        await bank.work()
        (first,) = bank.out.glob("*.xml")
        kept = first.read_bytes()
        for _ in range(2):
            taken = await bank.take(payment(id_, "99.00"))
            await bank.answers.repeat(taken.repeated)
            await bank.work()
        assert first.read_bytes() == kept
        (other,) = (file for file in bank.out.glob("*.xml") if file != first)
        assert b"<TxSts>RJCT</TxSts>" in other.read_bytes()
        assert b"<Cd>AM05</Cd>" in other.read_bytes()
        assert len(bank.payments.paid) == 1


async def test_a_message_that_stands_twice_in_a_file_is_one_payment(tmp_path, database):
    (id_,) = uetrs(1)
    async with hub(tmp_path, database) as bank:
        taken = await bank.take(payment(id_), payment(id_))
        await bank.work()
        assert taken.new == 1
        assert len(bank.payments.paid) == 1


async def test_each_order_of_a_customer_is_a_payment(tmp_path, database):
    async with hub(tmp_path, database) as bank:
        await bank.take(document("pain.001.001.09"))
        await bank.work()
        assert len(bank.payments.paid) == 2
        assert len(list(bank.out.glob("*.xml"))) == 2
        again = await bank.take(document("pain.001.001.09"))
        assert again.new == 0


async def test_orders_under_the_id_of_another_message_are_refused_together(tmp_path, database):
    text = document("pain.001.001.09")
    async with hub(tmp_path, database) as bank:
        await bank.take(text)
        taken = await bank.take(text.replace("Anna Blau", "Anna Rot"))
        assert "MsgId was already used" in taken.bad.sentence
        await bank.work()
        assert len(bank.payments.paid) == 2


@pytest.mark.parametrize("text", ["", "no XML", "<All><x/></All>"])
async def test_what_cannot_be_read_is_answered_and_leaves_nothing(tmp_path, database, text):
    async with hub(tmp_path, database) as bank:
        taken = await bank.intake.take([text.encode()])
        answer = await bank.answers.refuse_file(taken.bad, "payments.xml")
        assert b"<Ref>payments.xml</Ref>" in answer
        assert [file.read_bytes() for file in bank.out.glob("*.xml")] == [answer]


async def test_a_payment_that_is_repeated_under_a_new_message_id_is_not_rejected(
    tmp_path, database
):
    (id_,) = uetrs(1)
    again = payment(id_).replace("M-1", "M-2").replace("T09:00:00Z", "T09:05:00Z")
    async with hub(tmp_path, database) as bank:
        await bank.take(payment(id_))
        await bank.work()
        taken = await bank.take(again)
        await bank.work()
        assert (taken.new, len(taken.repeated)) == (0, 1)
        assert [b"ACSC" in file.read_bytes() for file in bank.out.glob("*.xml")] == [True]


async def test_questions_under_one_message_id_are_each_answered(tmp_path, database):
    question = document("pacs.028.001.03")
    async with hub(tmp_path, database) as bank:
        for each in uetrs(3):
            await bank.take(question.replace(UETR, each))
        await bank.work()
        assert [each.content.payments[0].original.ids.uetr for each in bank.asked] == uetrs(3)


def test_an_order_without_a_uetr_is_paid_under_the_one_that_it_travels_with():
    """Otherwise a return or recall could not find the payment."""
    *orders, _ = read_in_parts([document("pain.001.001.09").encode()])
    keys = [key_of(each) for each in orders]
    assert keys == [payment_id("pacs.008", derived_uetr(each)) for each in keys]
    assert len(set(keys)) == 2


@pytest.mark.parametrize(
    ("exponent", "paid"), [(2, Amount("EUR", 1250_75)), (4, Amount("EUR", 1250_7500)), (0, "AM12")]
)
def test_the_ledger_may_have_other_decimals_than_the_message(exponent, paid):
    found = amount_of(one(document()), {"EUR": exponent})
    assert getattr(found, "reason", found) == paid


@pytest.mark.parametrize("name", ["camt.018.001.05", "camt.060.001.05", "pacs.028.001.03"])
async def test_query_with_a_new_business_message_id_is_no_duplicate(tmp_path, database, name):
    header = re.sub("(?<=<MsgDefIdr>)[^<]+", name, HEADER)
    async with hub(tmp_path, database) as bank:
        for id_, is_new in (("Q-1", True), ("Q-2", True), ("Q-2", False), ("Q-1", False)):
            query = re.sub("(?<=<BizMsgIdr>)[^<]+", id_, header) + document(name)
            taken = await bank.take(query.replace(">M-1<", ">NONREF<"))
            assert (taken.bad, taken.new) == (None, is_new)
