"""What a bank's reviewers are asked to sign, and their decisions on changes of screening."""

import asyncio
from typing import NamedTuple

from sqlalchemy import Connection

from tallystick.common.errors import require_present
from tallystick.network.wire.errors import bad_field_error
from tallystick.services.compliance.cases.views import CaseFile
from tallystick.services.compliance.screening import releases, signed_log
from tallystick.services.compliance.screening.hits import load_hits
from tallystick.services.compliance.screening.list_differences import (
    ListDifferences,
    describe_differences,
)
from tallystick.services.compliance.screening.policy import (
    Delisting,
    Revocation,
    format_marks,
    get_subject,
)
from tallystick.services.compliance.stops.facts import read_stops
from tallystick.services.compliance.stops.signatures import PAYMENT_ACTIONS
from tallystick.services.compliance.stops.store import load_by_digest
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store import access_log
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.authors import pseudonymize_subject


class WaitingChange(NamedTuple):
    """A change that weakens screening, and waits for two reviewers' signatures."""

    id: str
    statement: str
    signed_by: list[str]
    names: list[str]
    """Every listed name and identifier that the change removes or alters."""
    removals: list[str]
    """The entries that would no longer be listed."""
    corrections: list[str]
    """The entries that stay listed, with other names, details or ids."""


def list_case_statements(snapshot: ReadSnapshot, bank: int, case: CaseFile) -> list[str]:
    """Return the statement of each decision in a case that needs signatures. Without a log,
    none can be signed.
    """
    connection = snapshot.connection
    if not case.hits or not (policy := signed_log.read_policy(connection, bank)).is_started:
        return []
    vault = require_present(snapshot.vault, "cases require the vault")
    hits = load_hits(connection, vault, bank, [bytes.fromhex(hit.id) for hit in case.hits])
    digests = [bytes.fromhex(payment.reference) for payment in case.stopped_payments]
    changes = [releases.build_clearance(hit) for hit in hits] + [
        stop.build_release(action)
        for stop in read_stops(snapshot, load_by_digest(connection, bank, digests))
        for action in PAYMENT_ACTIONS
    ]
    return list(map(policy.build_statement, changes))


def list_changes(connection: Connection, bank: int) -> list[WaitingChange]:
    """Return the changes of lists and settings that wait for signatures."""
    policy, changes = signed_log.read_policy(connection, bank), []
    for change_id, statement, signed_by, change in signed_log.list_proposals(connection, bank):
        names, differences = [], ListDifferences([], [])
        if isinstance(change, Delisting) and change.marks:
            names = format_marks(change.marks)
            listed = policy.lists.get(change.name, frozenset())
            differences = describe_differences(listed, change.marks)
        changes.append(WaitingChange(change_id, statement, signed_by, names, *differences))
    return changes


async def decide_change(
    books: Books, officer: Officer, change_id: str, signature: str | None, now_ms: int
) -> list[WaitingChange]:
    """Sign a change, or decline it if `signature` is None. Return those that still wait."""
    bank = officer.bank
    author = await asyncio.to_thread(pseudonymize_subject, books.keys, officer.name)

    def write(connection: Connection) -> list[WaitingChange]:
        policy = signed_log.lock_policy(connection, bank)
        proposals = {item.id: item for item in signed_log.list_proposals(connection, bank)}
        if (proposal := proposals.get(change_id)) is None:
            raise bad_field_error("No such change is waiting. List the changes again.")
        if signature is None:
            subject = get_subject(proposal.change)
            signed_log.withdraw_proposal(connection, bank, subject)
            signed_log.append_entry(connection, bank, Revocation([subject]))
        else:
            signed_log.add_signature(connection, bank, proposal.change, signature)
        text = f"{'declined' if signature is None else 'signed'}: {proposal.statement}"
        text = signed_log.name_signer(policy, proposal.change, signature or "", officer.name, text)
        access = access_log.Access(bank, now_ms, author, access_log.AccessAction.DECISION, text)
        access_log.append_access_log_entry(connection, access)
        return list_changes(connection, bank)

    return await books.database.write_durably(write)
