"""The benchmark of an aged bank stores what the product can read, resumes, and reports failures."""

from random import Random

import pytest

from benches.bank_age import cached_bank, past_people, population, tables
from benches.bank_age.ageing import Age
from benches.bank_age.main import JOBS
from benches.bank_age.past_hits import add_cleared_hits
from benches.bank_age.past_messages import MessageBatch
from benches.bank_age.past_payments import PaymentSigner, SigningAccount
from benches.bank_age.population import (
    AGED,
    FORMER_PEER,
    PEER,
    Size,
    build_order,
    build_person,
)
from tallystick.network.iso20022.messages import read
from tallystick.services.compliance.cases.access_log_queries import verify_access_log_chain
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.hit_decisions import load_case_hits
from tallystick.services.compliance.cases.store import CaseKey
from tallystick.services.compliance.screening.releases import build_clearance, is_permitted
from tallystick.services.database.store import customer_payments
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.customers import identify_customers
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.personal_data.tables import find_linked_records
from tallystick.services.sql.connections import open_database
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.hub_customers import open_hub_bank
from tests.books.ledgers import ALDER, BIRCH
from tests.books.reviewers import REVIEWERS


@pytest.fixture
async def bank(tmp_path):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    async with open_hub_bank(database, tmp_path) as bank:
        yield bank
    await database.close()


async def test_gateway_reads_past_payments_and_finds_the_same_customers(bank):
    vault, query, rng = bank.vault, bank.database.read, Random(1)
    await past_people.add_customers(bank.books, ALDER, bank.settlement.account, range(1))
    past_people.add_counterparties(vault, range(1))
    holders, key = (bank.settlement, bank.birch, bank.attester), LocalSigner.generate()
    signer = PaymentSigner(bank.books, *(SigningAccount(holder.account, key) for holder in holders))
    parties = build_person(AGED, 0), build_person(FORMER_PEER, 0)
    for side in Side.RECEIVED, Side.SENT:
        is_outgoing = side is Side.SENT
        others = build_person(AGED, 1), build_person(FORMER_PEER, 1)
        orders = [build_order(rng, *people, is_outgoing) for people in (others, parties)]
        _, payment = signer.sign(orders, is_outgoing)
        assert read([payment.message.canonical]) == (payment.message,)
        await bank.database.write(MessageBatch(vault, ALDER, BIRCH, side).store, [payment])
        id_ = payment.announced.payment
        (copy,) = (await query(interbank_store.fetch_rows, [Key(side, BIRCH, id_)])).values()
        assert interbank_store.decrypt_messages(vault, [copy]) == [payment.announced]
        (row,) = (await query(customer_payments.load_customer_payments, [id_])).values()
        ((expected, _),) = await bank.books.run_query(
            identify_customers, vault, None, [(row, payment.message)]
        )
        assert row == expected._replace(sealed=row.sealed)
        assert customer_payments.decrypt_customer_name(vault, row).name == parties[0].name
        assert copy.key.raw in await query(find_linked_records, interbank_store.KIND, [row.person])
    (stored,) = (await query(message_store.find_messages, [id_])).values()
    ((_, message),) = message_store.decrypt_intact_rows(vault, [stored])
    assert message.content == payment.message.content
    assert stored.number in await query(message_store.read_responses, [stored.number])


async def test_past_hits_have_valid_signatures_cases_and_log_entries(bank):
    query = bank.database.read
    for numbers in range(2), range(2, 3):
        await add_cleared_hits(bank.books, ALDER, REVIEWERS, numbers)
    (hit,) = (await query(load_case_hits, bank.vault, CaseKey(ALDER, 3))).values()
    assert (hit.party.name, hit.state) == (build_person(FORMER_PEER, 2).name, "cleared")
    assert await query(is_permitted, ALDER, build_clearance(hit))
    assert (await query(verify_access_log_chain, bank.vault, ALDER, "")).error is None
    assert await file_alerts(bank.books, 1) == 0


def test_cached_bank_resumes_and_grows_without_the_changes_of_jobs(tmp_path, monkeypatch):
    cache, added = cached_bank.BankCache(tmp_path, "python"), []

    def age_bank(network, size):
        for number in Age.load(network).list_remaining(size)["customers"]:
            added.append(number)
            Age({"customers": number + 1}).save(network)
            if number == 0:
                raise InterruptedError

    monkeypatch.setattr(cached_bank, "found_network", lambda network, _: network.mkdir())
    monkeypatch.setattr(cached_bank, "load_banks", lambda network, _: [network])
    monkeypatch.setattr(cached_bank, "age_bank", age_bank)
    with pytest.raises(InterruptedError):
        cache.check_out("sqlite", Size(2))
    for customers in 0, 2, 4, 2:
        assert sum(cache.check_out("sqlite", Size(customers)).counts) == customers
        (cache.network / "job.log").touch(exist_ok=False)
    assert added == [0, 1, 2, 3]


def test_failed_job_is_listed_beside_the_other_figures():
    runs = {
        0: {"failover": {"next payment": {"seconds": 2}}},
        9: {"failover": {"job": {"error": "x"}}},
    }
    jobs, _ = tables.build_tables({"sqlite": runs}).renderables
    assert [list(column.cells) for column in jobs.columns[1:]] == [["", "2 s"], ["failed", ""]]
    assert tables.list_errors({"sqlite": runs}) == ["sqlite, size 9, failover: job: x"]


def test_invented_payments_are_valid_with_each_bank():
    customer = build_person(AGED, 0)
    for bank in PEER, FORMER_PEER:
        order = build_order(Random(1), customer, build_person(bank, 7), True)
        (message,) = read([population.render_payment(order)])
        assert (message.faults, message.content.amount.minor) == ((), order.amount_minor)


def test_targets_compare_the_largest_bank_with_the_smallest():
    runs = {
        size: {
            "failover": {"next payment": {"seconds": seconds}},
            "pages": {"/": {"cpu_ms": 100 * seconds}, "/issue": {"status": 403}},
        }
        for size, seconds in {0: 2, 10: 9, 100: 4}.items()
    }
    assert runs[0].keys() <= JOBS.keys()
    _, targets = tables.build_tables({"sqlite": runs}).renderables
    assert list(targets.columns[1].cells) == ["2.00", "400.00"]
    assert [row.style for row in targets.rows] == ["red", "red"]
