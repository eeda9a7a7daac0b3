"""Gives a bank false sanctions hits, each of which two officers have cleared with their signatures.

The product takes dozens of statements for one case and its log entries, so these are built in bulk.
"""

from collections.abc import Mapping, Sequence
from copy import copy
from secrets import token_hex
from types import SimpleNamespace
from typing import Any

import msgspec
from sqlalchemy import Connection, update

from benches.bank_age.population import FORMER_PEER, build_person
from localnet.production_bank import LISTED
from tallystick.common.clock import unix_ms
from tallystick.services.compliance import alerts
from tallystick.services.compliance.cases import store
from tallystick.services.compliance.cases.filing import SANCTIONS_DEADLINE_MS
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.compliance.screening import releases, signed_log
from tallystick.services.compliance.screening.hits import Hit, ListMatch, ScreenedParty, add_hit
from tallystick.services.compliance.screening.policy import Entry, Policy
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.access_log import (
    Access,
    AccessAction,
    entry_hash,
    lock_access_log_head,
)
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import ACCESS_LOG, CASE_EVENTS, CASES, HEADS
from tallystick.services.database.tables.screening import HITS, LOG
from tallystick.services.personal_data.authors import pseudonymize_subject
from tallystick.services.personal_data.identifiers import iban_identifier
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import prefer_index_lookups
from tallystick.services.sql.bulk_insert import Row, build_row, build_row_update, insert_rows
from tallystick.wallet.core.screening_statements import compute_statement_digest
from tallystick.wallet.keys.signers import LocalSigner

_MATCH = ListMatch("own", "NK-0", bytes(16), LISTED, 85, ("similar spelling",), ())
_OUTCOME = CaseOutcome.FALSE_POSITIVE.value
_REASON = "The date of birth and the address differ."


class _BatchVault(Vault):
    """Looks up a batch's people together, and keeps their keys until it is discarded."""

    def __init__(self, vault: Vault, mark_sets: Sequence[tuple[str, ...]]) -> None:
        super().__init__(vault.keys, clock_s=lambda: 0.0)
        self._mark_cipher = vault.cipher_for_identifiers
        self._people = dict(zip(mark_sets, self.get_or_create_persons(mark_sets), strict=True))

    def get_or_create_person(self, *marks: str) -> PersonId:
        return self._people[marks]

    def clear_cache(self) -> None:
        """Do nothing, because nobody is erased while a bank ages."""


async def add_cleared_hits(
    books: Books, bank: int, officers: Mapping[str, LocalSigner], numbers: range
) -> None:
    """Add a hit on each of these counterparties, with its alert and a closed case."""
    people = (build_person(FORMER_PEER, number) for number in numbers)
    parties = [
        ScreenedParty(person.name, "creditor", iban_identifier(person.iban)) for person in people
    ]
    vault, now_ms = _BatchVault(books.keys, [party.marks for party in parties]), unix_ms()
    authors = [pseudonymize_subject(books.keys, name) for name in officers]

    def add_hits(connection: Connection) -> None:
        prefer_index_lookups(connection)
        cases = _ClosedCases(connection, vault, bank, authors)
        hits = [add_hit(connection, vault, bank, party, [_MATCH], now_ms) for party in parties]
        clearance = update(HITS).values(state="cleared", decided_ms=now_ms)
        connection.execute(clearance.where(HITS.c.id.in_([hit.id for hit in hits])))
        _log_clearances(connection, bank, hits, list(officers.values()))
        cases.store(hits)

    await books.database.write(add_hits)


def _log_clearances(
    connection: Connection, bank: int, hits: Sequence[Hit], signers: Sequence[LocalSigner]
) -> None:
    policy = Policy(*map(copy, msgspec.structs.astuple(signed_log.read_policy(connection, bank))))
    rows = []
    for clearance in map(releases.build_clearance, hits):
        digest = compute_statement_digest(policy.build_statement(clearance))
        entry = Entry(clearance, [signer.sign(digest) for signer in signers], policy.head)
        policy.append(content := msgspec.msgpack.encode(entry))
        rows.append(
            build_row(LOG, bank=bank, number=policy.length, hash=policy.head, content=content)
        )
    insert_rows(connection, LOG, rows)


def _build_alert(bank: int, hit: Hit) -> alerts.NewAlert:
    reason = f'own entry {_MATCH.entry_id}, "{LISTED}", scores {_MATCH.score}: similar spelling.'
    return alerts.NewAlert(
        alerts.AlertSource.SANCTIONS,
        bank,
        key=f"{hit.id.hex()} None",
        title=_MATCH.list_name,
        raised_ms=hit.found_ms,
        account=None,
        details=alerts.AlertDetails((reason,), hit.party.facts, hit.party.name, hit.id.hex()),
        subject_marks=hit.party.marks,
    )


class _ClosedCases:
    """Writes one batch's alerts and cases, and continues the bank's access log."""

    def __init__(
        self, connection: Connection, vault: Vault, bank: int, authors: Sequence[str]
    ) -> None:
        self._connection, self._vault, self._bank, self._authors = connection, vault, bank, authors
        head = lock_access_log_head(connection, bank)
        self._case_count, self._entry_count, self._hash = head.cases, head.entries, head.hash
        self._rows = {table: list[Row]() for table in (CASES, CASE_EVENTS, ACCESS_LOG)}

    def store(self, hits: Sequence[Hit]) -> None:
        new_alerts, filings = [_build_alert(self._bank, hit) for hit in hits], []
        alerts.raise_alerts(self._connection, new_alerts, self._vault)
        for hit, alert in zip(hits, new_alerts, strict=True):
            key = alerts.derive_storage_key(alert.bank, alert.source, alert.key)
            self._add_case(hit, alerts.alert_id(key))
            filings.append({"its_key": key, "case_number": self._case_count, "customer": b""})
        self._connection.execute(build_row_update(ALERTS, ("key",)), filings)
        for table, rows in self._rows.items():
            insert_rows(self._connection, table, rows)
        head = {"cases": self._case_count, "entries": self._entry_count, "hash": self._hash}
        self._connection.execute(update(HEADS).filter_by(institution=self._bank).values(head))

    def _add_case(self, hit: Hit, alert: str) -> None:
        self._case_count += 1
        now_ms, deadline_ms = hit.found_ms, hit.found_ms + SANCTIONS_DEADLINE_MS
        events = (
            NewEvent(EventKind.OPENED, now_ms, value=str(deadline_ms)),
            NewEvent(EventKind.ALERT, now_ms, alert=alert),
            NewEvent(EventKind.CLEAR_APPROVED, now_ms, self._authors[0], alert=alert, text=_REASON),
            NewEvent(EventKind.HIT_CLEARED, now_ms, self._authors[1], alert=alert, text=_REASON),
            NewEvent(EventKind.DECIDED, now_ms, value=_OUTCOME, text="Every hit is cleared."),
        )
        for number, event in enumerate(events, 1):
            self._add_event(hit.person, number, event)
        row = build_row(
            CASES,
            bank=self._bank,
            number=self._case_count,
            person=hit.person,
            opened_ms=now_ms,
            version=len(events),
            deadline_ms=deadline_ms,
            outcome=_OUTCOME,
            closed_ms=now_ms,
        )
        self._rows[CASES].append(row)

    def _add_event(self, person: PersonId, number: int, event: NewEvent) -> None:
        case = CaseKey(self._bank, self._case_count)
        text = (token_hex(16) + event.text).encode() if event.text else b""
        purpose = store.event_associated_data(case, number)
        row: Any = SimpleNamespace(
            bank=case.bank,
            case_number=case.number,
            number=number,
            kind=event.kind.value,
            time_ms=event.time_ms,
            author=event.author,
            value=event.value,
            alert=event.alert,
            sealed=self._vault.encrypt([person], text, purpose) if text else None,
        )
        self._rows[CASE_EVENTS].append(build_row(CASE_EVENTS, **vars(row)))
        action = AccessAction.DECISION if event.kind in store.DECISIONS else AccessAction.CHANGE
        entry: dict[str, Any] = {
            "institution": case.bank,
            "time_ms": event.time_ms,
            "author": event.author or store.SERVICE_AUTHOR,
            "action": action.value,
            "subject": f"case {case.number} event {number}: {event.kind}",
            "digest": store.event_digest(row, text),
        }
        self._entry_count += 1
        self._hash = entry_hash(self._hash, self._entry_count, Access(**entry))
        self._rows[ACCESS_LOG].append(
            build_row(ACCESS_LOG, number=self._entry_count, hash=self._hash, **entry)
        )
