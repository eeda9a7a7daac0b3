"""Work on one person, and a start, take no more database steps in a larger bank."""

from collections import Counter

import pytest
from sqlalchemy import Engine, delete, event

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.hub.builders import build_iban
from tallystick.services.books.backup import key_comparison
from tallystick.services.books.backup.key_reconciliation import (
    check_key_consistency,
    check_keys_at_startup,
    prepare_databases,
)
from tallystick.services.books.people import purge
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.books.people.payee_directory import add_payees, list_payees
from tallystick.services.books.people.person_scope import find_people
from tallystick.services.books.people.person_separation import separate_corrected_people
from tallystick.services.books.people.retention_rules import find_active_ids
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.compliance.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    NewAlert,
    raise_alerts,
)
from tallystick.services.compliance.cases.closing import close_cleared_cases
from tallystick.services.compliance.cases.customer_queries import (
    load_customer_file,
    search_customers,
)
from tallystick.services.compliance.cases.filing import MODEL_TITLE, file_alerts
from tallystick.services.database.queries.customer_names import find_customer_names
from tallystick.services.database.queries.payee_names import find_payee_accounts
from tallystick.services.database.store.notes import add_note
from tallystick.services.personal_data.holdings import END_MS
from tallystick.services.personal_data.identifiers import ANYBODY, iban_identifier
from tallystick.services.personal_data.person_keys import PEOPLE
from tests.books.hub_customers import make_order, open_hub_bank

ADDED_CUSTOMERS = 400


@pytest.fixture
def measure():
    """A function that awaits work, and returns the instructions that SQLite has executed for it."""
    steps = Counter()

    def count_step():
        steps["total"] += 1

    def attach(connection, *_):
        connection.connection.driver_connection.set_progress_handler(
            count_step if steps else None, 1
        )

    async def count_steps(work) -> int:
        steps["total"] = 0
        await work
        return steps.pop("total")

    event.listen(Engine, "before_cursor_execute", attach)
    yield count_steps
    event.remove(Engine, "before_cursor_execute", attach)


@pytest.fixture
async def bank(database, tmp_path, monkeypatch):
    monkeypatch.setattr(key_comparison, "PAGE_ROWS", 2)
    monkeypatch.setattr(purge, "PROMPT_SCRUB_KEYS_MAX", 2)
    async with open_hub_bank(database, tmp_path) as bank:
        await prepare_databases(bank.books)
        yield bank


def build_party(number: int) -> tuple[str, str]:
    return f"Customer {number}", build_iban("DE", f"37040044{number:010}")


async def add_customers(bank, numbers) -> None:
    parties, account = list(map(build_party, numbers)), bank.settlement.account.hex()
    rows = [
        {"name": name, "iban": iban, "customer_number": name, "account": account}
        for name, iban in parties
    ]
    result = await add_payees(bank.books, bank.officer.viewer, rows, numbers[0])
    assert result.added == len(rows)
    await bank.check(*(make_order(party, 1) for party in parties))

    def add_notes(connection):
        for _ in range(len(numbers) // 2):
            add_note(connection, bank.vault, bank.officer.viewer, bytes(20), None, "called", 1)

    await bank.database.write(add_notes)


async def measure_operations(bank, measure, number: int) -> dict[str, int]:
    books, name = bank.books, build_party(number)[0]
    steps = {"import": await measure(add_customers(bank, range(number, number + 5)))}
    (person,) = await bank.database.read(find_people, bank.vault, name)
    subject = (await load_subject_data(books, KINDS, person)).subject
    bank.vault.get_or_create_person(ANYBODY)
    bank.vault.set_legal_hold(*bank.vault.search_persons(build_party(1)[1]), "court", 1)
    employee = bank.vault.get_or_create_person(f"user:{number}")
    author = (await load_subject_data(books, KINDS, employee)).subject
    operations = {
        "search": books.run_query(search_customers, bank.officer, name),
        "page": books.run_query(load_customer_file, bank.officer, person, (END_MS, 0), 0),
        "list": books.run_query(list_payees, bank.officer.viewer, None, 5, ended=False),
        "separation": separate_corrected_people(books, KINDS, person),
        "export": load_subject_data(books, KINDS, person),
        "retention": bank.database.read(find_active_ids, subject.ids, END_MS),
        "erasure": erase_subject(books, KINDS, subject),
        "employee's export": load_subject_data(books, KINDS, employee),
        "employee's erasure": erase_subject(books, KINDS, author),
        "command": prepare_databases(books),
        "start": check_keys_at_startup(books),
    }
    for operation, work in operations.items():
        bank.vault.clear_cache()
        steps[operation] = await measure(work)
    return steps


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
async def test_operations_read_no_rows_of_other_customers(bank, measure):
    await add_customers(bank, range(1, 50))
    small = await measure_operations(bank, measure, 100)
    await add_customers(bank, range(200, 200 + ADDED_CUSTOMERS))
    large = await measure_operations(bank, measure, 1_000)
    slopes = {name: (large[name] - small[name]) / ADDED_CUSTOMERS for name in small}
    assert all(small.values())
    assert {name: slope for name, slope in slopes.items() if slope >= 3} == {}, (
        "a row takes 3 steps"
    )


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
async def test_filing_an_alert_reads_no_other_open_alerts(bank, measure):
    async def raise_and_file(numbers):
        alerts = [
            NewAlert(
                source=AlertSource.MODEL,
                bank=bank.officer.viewer.participant,
                key=str(number),
                title=MODEL_TITLE,
                raised_ms=1,
                account=number.to_bytes(20),
                side=AlertSide.OUTGOING,
                details=AlertDetails(()),
            )
            for number in numbers
        ]
        await bank.database.write(raise_alerts, alerts, bank.vault)
        assert await file_alerts(bank.books, 2) == len(numbers)
        await close_cleared_cases(bank.books, 2)

    await raise_and_file(range(1, 10))
    few = await measure(raise_and_file([10]))
    await raise_and_file(range(100, 100 + ADDED_CUSTOMERS))
    assert await measure(raise_and_file([11])) - few < ADDED_CUSTOMERS


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
async def test_customers_of_a_page_are_named_with_one_query_each(bank):
    await add_customers(bank, range(1, 6))
    await bank.check(*(make_order(build_party(number), 1) for number in range(6, 11)))
    parties = list(map(build_party, range(1, 11)))
    keys = bank.vault.find_own_ids(iban_identifier(iban) for _, iban in parties)

    def count_queries(snapshot, page: slice) -> int:
        queries, lookups = [], [(key, END_MS) for key in keys[page]]
        event.listen(snapshot.connection, "after_execute", lambda *call: queries.append(call))
        customers = find_customer_names(snapshot, bank.officer.bank, lookups).values()
        assert [(customer.name, customer.hub_account) for customer in customers] == parties[page]
        return len(queries)

    for_two = await bank.books.run_query(count_queries, slice(4, 6))
    assert await bank.books.run_query(count_queries, slice(10)) <= for_two + 8


async def test_search_does_not_take_the_pooled_account_for_a_customer(bank):
    await add_customers(bank, [1])
    for text in build_party(1):
        assert await bank.books.run_query(find_payee_accounts, bank.officer.viewer, text) == {}


async def test_start_keeps_the_alert_of_a_complete_comparison(bank):
    await add_customers(bank, range(1, 7))
    await add_customers(bank, range(7, 10))
    lost_id = min(bank.vault.search_persons(build_party(number)[1])[0] for number in range(1, 7))
    bank.vault.keys.write(lambda keys: keys.execute(delete(PEOPLE).filter_by(id=lost_id)))
    assert "lacks 1 of the keys" in (await check_key_consistency(bank.books))[0]
    assert await check_key_consistency(bank.books, is_quick=True) == []
    assert await bank.database.read(list_open_alerts_of_kind, BooksAlertKind.PEOPLE_KEYS)
