"""Gives a bank false sanctions hits that two officers have cleared with their signatures."""

from sqlalchemy import Connection, update

from benches.bank_age.banks import Bank
from benches.bank_age.past_payments import load_signer
from benches.bank_age.population import AGED, FORMER_PEER, build_person
from localnet.production_bank import LISTED
from tallystick.common.clock import unix_ms
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.compliance.screening import hits, releases, signed_log
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.cases import CASES
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.personal_data.identifiers import iban_identifier
from tallystick.services.personal_data.vault import PersonId
from tallystick.services.sql.batches import batched
from tallystick.wallet.core.screening_statements import compute_statement_digest

_MATCH = hits.ListMatch("own", "NK-0", bytes(16), LISTED, 85, ("similar spelling",), ())


async def add_cleared_hits(bank: Bank, books: Books, count: int) -> None:
    """Add a hit on each of the first `count` counterparties, with an alert and a closed case."""
    staff = bank.party.folder.parent / "staff" / AGED
    officers = [load_signer(staff / f"{name}.json") for name in ("olga", "omar")]

    def add_hits(
        connection: Connection, parties: list[hits.ScreenedParty], ids: list[PersonId]
    ) -> None:
        findings = [Finding(bank.number, party, (_MATCH,), None) for party in parties]
        record_findings(connection, books.keys, findings, unix_ms())
        for hit in hits.load_hits_for_people(connection, books.keys, bank.number, ids):
            clearance = releases.build_clearance(hit)
            statement = signed_log.read_policy(connection, bank.number).build_statement(clearance)
            signatures = (officer.sign(compute_statement_digest(statement)) for officer in officers)
            signed_log.append_entry(connection, bank.number, clearance, *signatures)
            hits.clear_hit(connection, bank.number, hit.id.hex(), unix_ms())

    for numbers in batched(range(count)):
        people = [build_person(FORMER_PEER, number) for number in numbers]
        parties = [
            hits.ScreenedParty(person.name, "creditor", iban_identifier(person.iban))
            for person in people
        ]
        ids = books.keys.get_or_create_persons([party.marks for party in parties])
        await books.database.write(add_hits, parties, ids)
        await file_alerts(books, unix_ms())
    closure = update(CASES).values(outcome=CaseOutcome.FALSE_POSITIVE.value, closed_ms=unix_ms())
    await books.database.write(lambda connection: connection.execute(closure).rowcount)
