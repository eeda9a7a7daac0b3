"""Payments wait for an erasure's deleting transaction, so its checks must not grow."""

from collections import Counter

import pytest
from sqlalchemy import Engine, event

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.hub.builders import build_iban
from tallystick.services.books.people import erasure
from tallystick.services.books.people.retention import RetentionRun
from tallystick.services.books.people.retention_rules import Obstacle
from tallystick.services.compliance.screening import hits
from tallystick.services.iso.store import stored_messages
from tallystick.services.iso.store.outbox_store import OutboxEntry, add_entries
from tallystick.services.personal_data.identifiers import iban_identifier
from tallystick.services.personal_data.vault import Vault
from tests.books.hub_customers import BAKER, ERIKA, MAX
from tests.books.ledgers import ALDER
from tests.unit.services.books.people.retention_bank import advance, bank, build_run, pay

__all__ = ["bank"]  # fixtures

PAYEES = 6


@pytest.fixture
def locked_work(monkeypatch):
    """The statements and decrypted messages between each erasure's locks and its deletions."""
    counts, finished = Counter(), []
    lock_protections, delete_records = erasure.lock_protections, erasure.delete_records
    decrypt_many = Vault.decrypt_many

    def start_counting(connection):
        lock_protections(connection)
        counts.clear()

    def stop_counting(*arguments):
        finished.append(counts.copy())
        return delete_records(*arguments)

    def count_messages(vault, records):
        records = list(records)
        counts["messages"] += sum(purpose == stored_messages.PURPOSE for *_, purpose in records)
        return decrypt_many(vault, records)

    def count_statement(*_):
        counts["statements"] += 1

    monkeypatch.setattr(erasure, "lock_protections", start_counting)
    monkeypatch.setattr(erasure, "delete_records", stop_counting)
    monkeypatch.setattr(Vault, "decrypt_many", count_messages)
    event.listen(Engine, "before_cursor_execute", count_statement)
    yield finished
    event.remove(Engine, "before_cursor_execute", count_statement)


async def erase_nightly(bank, party) -> str | None:
    (person,) = bank.vault.search_persons(party[1])
    subject = (await erasure.load_subject_data(bank.books, KINDS, person)).subject
    return await build_run(bank)._review(min(subject.ids))


async def erase_manually(bank, party) -> None:
    (person,) = bank.vault.search_persons(party[1])
    subject = (await erasure.load_subject_data(bank.books, KINDS, person)).subject
    await erasure.erase_subject(bank.books, KINDS, subject)


@pytest.mark.parametrize("erase", [erase_nightly, erase_manually])
async def test_locked_checks_do_not_grow_with_payments_or_counterparties(bank, locked_work, erase):
    for number in range(PAYEES):
        await pay(bank, MAX, (f"Payee {number}", build_iban("DE", f"{number:018}")))
    await advance(bank)
    await erase(bank, ERIKA)
    await erase(bank, MAX)
    small, large = locked_work
    assert large["messages"] == 0
    assert 0 < large["statements"] < small["statements"] + PAYEES - 1


async def add_counterparty_hit(bank) -> None:
    party = hits.ScreenedParty(BAKER[0], "creditor", iban_identifier(BAKER[1]))
    await bank.database.write(hits.add_hit, bank.vault, ALDER, party, (), 1)


async def pay_again(bank) -> None:
    await pay(bank, ERIKA)


async def answer_resend(bank) -> None:
    await bank.database.write(add_entries, [OutboxEntry("out", "response", (1).to_bytes(8))], 1)


@pytest.mark.parametrize(
    ("protect", "obstacle"),
    [
        (add_counterparty_hit, Obstacle.SHARED),
        (pay_again, Obstacle.ACTIVE),
        (answer_resend, Obstacle.MESSAGE),
    ],
)
async def test_change_after_the_assessment_keeps_the_person(bank, monkeypatch, protect, obstacle):
    erase = RetentionRun._erase

    async def protect_and_erase(run, assessment):
        await protect(bank)
        return await erase(run, assessment)

    await advance(bank)
    monkeypatch.setattr(RetentionRun, "_erase", protect_and_erase)
    assert await erase_nightly(bank, ERIKA) == obstacle
    assert bank.vault.search_persons(ERIKA[1])
