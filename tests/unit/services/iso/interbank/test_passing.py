"""A message reaches the payee's gateway before its payment is ordered, and the bank's system once
it settles.
"""

import pytest

from tallystick.network.iso20022.message_commitment import message_root
from tallystick.services.iso.interbank.message_proofs import prove
from tallystick.services.iso.interbank.sender import DeliveryFailure
from tests.books.ledgers import ALDER, BIRCH, CEDAR
from tests.unit.network.iso20022.samples import one
from tests.unit.services.iso.interbank.hubs import handed, hubs, message


@pytest.mark.control("AML R20", "the payee's bank receives the payer's message with the payment")
async def test_a_message_arrives_once_its_payment_has_settled_and_not_before(town, tmp_path):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        assert isinstance(root, bytes)
        assert await birch.follow() == 0
        town.seal(town.pays(payer, payee, 1250_75, "EUR", bytes([1]) * 32, payload_root=root))
        assert await birch.follow() == 1
        (file,) = birch.received()
        assert one(file).canonical == message().canonical
        assert await birch.follow() == 0
        assert birch.disputed == []


async def test_a_store_in_postgresql_does_the_same(town, tmp_path, server):
    payer, payee, id_ = town.root(ALDER), town.root(BIRCH), b"\1" * 32
    stores = [server.new_database() for _ in range(2)]
    async with hubs(tmp_path, town, ALDER, BIRCH, stores=stores) as (alder, birch):
        payment = handed(town, payer, payee)
        (root,) = await alder.passing.hand_over(BIRCH, [payment])
        assert await alder.passing.hand_over(BIRCH, [payment]) == [root]
        town.seal(town.pays(payer, payee, 1250_75, "EUR", id_, payload_root=root))
        assert [await birch.follow() for _ in range(2)] == [1, 0]
        town.now_ms += 3 * 3_600_000
        (other,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee, 2)])
        town.now_ms += 3 * 3_600_000
        town.seal()
        await birch.follow()
        assert (await birch.books.ask(prove, birch.vault, [id_])).document == message().canonical
        assert await alder.passing.hand_over(BIRCH, [handed(town, payer, payee, 2)]) != [other]


async def test_the_same_message_again_gets_the_same_root_and_another_one_is_refused(town, tmp_path):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, _):
        first = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        alder.start()  # restart before the root was recorded
        later = handed(town, payer, payee, until_ms=town.now_ms + 900_000)
        assert await alder.passing.hand_over(BIRCH, [later]) == first
        other = handed(town, payer, payee, message=message(Blau="Rot", Petit="Grand"))
        (refused,) = await alder.passing.hand_over(BIRCH, [other])
        assert refused == DeliveryFailure(
            "AM05", "a different message was already accepted for this payment"
        )
        assert await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)]) == first


async def test_many_payments_go_in_few_requests_and_each_gets_its_own_answer(
    town, tmp_path, monkeypatch
):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, _):
        monkeypatch.setattr("tallystick.services.iso.interbank.bounds.PAYMENTS_MAX", 3)
        many = [handed(town, payer, payee, number) for number in range(1, 8)]
        many[4] = handed(town, payer, payee, 5, amount_minor=1250_74)
        roots = await alder.passing.hand_over(BIRCH, many)
        assert roots[4] == DeliveryFailure(
            "AM09", "the message is for 1250.75 EUR, but the payment is for 1250.74 EUR"
        )
        assert len({*roots} - {roots[4]}) == 6


@pytest.mark.control(
    "AML R20", "a message that omits the payer or the payee is rejected before any payment is made"
)
@pytest.mark.parametrize(
    ("lacking", "code"),
    [
        ("<Cdtr><Nm>Boulangerie Petit</Nm>", "RR03"),
        ("<CdtrAcct><Id><IBAN>FR1420041010050500013M02606</IBAN></Id></CdtrAcct>", "AC03"),
        ("<DbtrAcct><Id><IBAN>DE89370400440532013000</IBAN></Id></DbtrAcct>", "RR01"),
        ("<PstlAdr><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr>", "RR02"),
    ],
)
async def test_whoever_leaves_out_who_pays_or_is_paid_hears_it_before_he_pays(
    town, tmp_path, lacking, code
):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, _):
        # Within the EEA no address is required, so the payee's bank is in Switzerland.
        short = message(**{lacking: "<Cdtr>" if "<Cdtr>" in lacking else ""}, BANKFRPP="BANKCHZZ")
        (refused,) = await alder.passing.hand_over(
            BIRCH, [handed(town, payer, payee, message=short)]
        )
        assert refused.code == code
        assert "is missing" in refused.sentence


async def test_a_payment_between_other_accounts_than_the_message_says_is_refused_before_it_is_made(
    town, tmp_path
):
    payer, payee, other = town.root(ALDER), town.open(BIRCH), town.open(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH, CEDAR) as (alder, birch, _):
        birch.directory = {"FR1420041010050500013M02606": payee.account}

        async def code(**changes):
            (end,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee, **changes)])
            return end.code if isinstance(end, DeliveryFailure) else "taken"

        assert await code() == "taken"
        assert await code(payment=b"2" * 32, payee=other.account) == "AC03"
        assert await code(payment=b"3" * 32, payee=town.root(CEDAR).account) == "AC03"
        assert await code(payment=b"4" * 32, payer=town.root(CEDAR).account) == "AC02"
        assert await code(payment=b"5" * 32, payee=b"\x99" * 20) == ""
        birch.directory = {}
        assert await code(payment=b"6" * 32) == "AC03"
        assert await code(payment=b"7" * 32, payee=town.root(BIRCH).account) == "taken"


async def test_each_payment_of_one_envelope_is_held_to_its_own_payee(town, tmp_path):
    payer, root, petit, blau = (
        town.root(ALDER),
        town.root(BIRCH),
        town.open(BIRCH),
        town.open(BIRCH),
    )
    ibans = "FR1420041010050500013M02606", "DE02120300000000202051", "DE89370400440532013000"
    paid = [(iban, payee) for iban in ibans for payee in (petit, blau, root)]
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        birch.directory = {ibans[0]: petit.account, ibans[1]: blau.account}
        payments = [
            handed(town, payer, payee, number, message=message(**{ibans[0]: iban}))
            for number, (iban, payee) in enumerate(paid, 1)
        ]
        ends = await alder.passing.hand_over(BIRCH, payments)
    taken = [
        each for each, end in zip(paid, ends, strict=True) if not isinstance(end, DeliveryFailure)
    ]
    assert taken == list(zip(ibans, (petit, blau, root), strict=True))


async def test_a_payment_that_is_not_what_its_message_says_is_reported_and_the_right_one_still_counts(
    town, tmp_path
):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    town.seal(town.issues(town.root(CEDAR), 5_000_00, "EUR"))
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        town.seal(town.pays(town.root(CEDAR), payee, 1250_75, "EUR", b"\1" * 32, payload_root=root))
        assert (await birch.follow(), await birch.follow()) == (0, 0)
        (disputed,) = birch.disputed
        assert disputed.payer == town.root(CEDAR).account
        town.seal(town.pays(payer, payee, 1250_75, "EUR", b"\1" * 32, payload_root=root))
        assert await birch.follow() == 1
        assert len(birch.received()) == 1


async def test_a_message_whose_payment_never_came_is_forgotten_after_its_deadline(town, tmp_path):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        town.now_ms += 3_600_000
        town.seal()
        await birch.follow()
        assert await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)]) == [root]
        town.now_ms += 2 * 3_600_000
        town.seal()
        await birch.follow()
        (new,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        assert new != root
        town.seal(town.pays(payer, payee, 1250_75, "EUR", b"\1" * 32, payload_root=new))
        await alder.follow()
        proof = await alder.books.ask(prove, alder.vault, [b"\1" * 32])
        assert message_root(proof.salt, message().content_hash) == new
