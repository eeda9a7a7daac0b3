"""Narrows a payment's matches by what the bank knows about its own customer.

Both rules need a directory entry with the account and the name that the message gives. Neither runs
for a payment without a match, and neither removes a match for which a hit is open or confirmed.

- The customer is matched with the entry's type, date of birth and country.
- The debtor and the creditor of an instant payment in euro within the EEA are not matched against
  the exempt lists, if the account's holders are clear against the current lists (Article 5d of
  Regulation (EU) 260/2012).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace
from sqlalchemy import Connection

from tallystick.services.compliance.screening.hits import (
    EeaInstant,
    Hit,
    ScreenedParty,
    load_hits_for_people,
)
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.fraud.screening.bank_parties import read_account_holders
from tallystick.services.fraud.screening.decision import Evidence, collect_evidence
from tallystick.services.fraud.screening.decision_scope import sort_name_words
from tallystick.services.fraud.screening.hit_alerts import Finding, read_party_states
from tallystick.services.fraud.screening.loaded_lists import LoadedLists, get_trusted_details
from tallystick.services.fraud.screening.namesakes import NO_DETAILS
from tallystick.services.fraud.screening.signature_check import SignatureCheck
from tallystick.services.personal_data.account_links import merge_linked_ids
from tallystick.services.personal_data.holdings import HoldingGraph
from tallystick.services.personal_data.payee_directory import find_accounts
from tallystick.services.personal_data.payee_entry import bic_identifier
from tallystick.services.personal_data.vault import PersonId, Vault


class _Account(NamedTuple):
    """What the bank knows about the account of its own customer in a message."""

    holders: list[ScreenedParty]
    uncleared_hits: list[Hit]
    """Those on the holders' other accounts too."""


@dataclass(frozen=True, slots=True)
class PaymentMatcher:
    """Matches the parties of payments against their banks' lists."""

    books: Books
    vault: Vault
    signatures: SignatureCheck

    async def match_parties(
        self, bank: int, lists: LoadedLists, parties: Sequence[ScreenedParty], is_complete: bool
    ) -> Evidence:
        """Match one payment's parties, whose free text must already be expanded."""
        evidence = collect_evidence(lists, parties, is_complete)
        own = next((party for party in parties if party.is_own and party.has_account), None)
        if own is None or not any(party.is_own or party.eea_instant for party in evidence.matches):
            return evidence
        account = await self.books.run_query(self._read_account, bank, own.mark)
        if not (entries := _find_entries(own, account)):
            return evidence
        named = [party for party in parties if party.is_own and party.identity == own.identity]
        detailed = [_add_details(party, entry) for party in named for entry in entries]
        others = [party for party in parties if party not in named]
        evidence = collect_evidence(lists, [*others, *detailed], is_complete)
        if account.uncleared_hits or not any(party.eea_instant for party in evidence.matches):
            return evidence
        holder_matches = collect_evidence(lists, account.holders, True).matches
        findings = [Finding(bank, *match, None) for match in holder_matches.items()]
        return await self.books.database.read(self._apply_exemption, bank, evidence, findings)

    def _read_account(self, snapshot: ReadSnapshot, bank: int, mark: str) -> _Account:
        holders = read_account_holders(snapshot, self.vault, bank, mark)
        marks = {mark, *(holder.mark for holder in holders)}
        ids = merge_linked_ids(self.vault.find_linked_ids(marks))
        graph = HoldingGraph(snapshot.connection, ids)
        ids.update(graph.by_account, graph.by_customer)
        return _Account(holders, self._read_uncleared_hits(snapshot.connection, bank, ids))

    def _read_uncleared_hits(self, connection: Connection, bank: int, ids: set[bytes]) -> list[Hit]:
        hits = load_hits_for_people(connection, self.vault, bank, list(map(PersonId, ids)))
        cleared_ids = [hit.id for hit in hits if hit.state == "cleared" and hit.matches]
        unsigned_ids = self.signatures.find_unsigned_hits(connection, bank, cleared_ids)
        return [hit for hit in hits if hit.state != "cleared" or hit.id in unsigned_ids]

    def _apply_exemption(
        self, connection: Connection, bank: int, evidence: Evidence, holder_findings: list[Finding]
    ) -> Evidence:
        if not (exempt_lists := self.signatures.read_exempt_lists(connection, bank)):
            return evidence
        if set(read_party_states(connection, self.vault, holder_findings).values()) - {"cleared"}:
            return evidence
        matches = dict(evidence.matches)
        for party in evidence.matches:
            if not (
                party.eea_instant and self._has_known_sender(connection, bank, party.eea_instant)
            ):
                continue
            person = self.vault.get_or_create_person(*party.marks)
            if not self._read_uncleared_hits(connection, bank, {person}):
                kept = (match for match in matches[party] if match.list_name not in exempt_lists)
                matches[party] = tuple(kept)
        return evidence._replace(matches={party: kept for party, kept in matches.items() if kept})

    def _has_known_sender(self, connection: Connection, bank: int, payment: EeaInstant) -> bool:
        """Return whether the bank's own directory has the sender's BIC for the paying account."""
        if payment.sender is None:
            return True
        bic, payer = payment.sender
        branch, head_office = bic_identifier(bic), bic_identifier(bic[:8])
        accounts = find_accounts(connection, self.vault, bank, {branch, head_office})
        return accounts.get(branch, accounts.get(head_office)) == payer


def _find_entries(party: ScreenedParty, account: _Account) -> list[ScreenedParty]:
    """Return the entries that a message's party stands for. Joint holders can share a name."""
    words = sort_name_words(party.name)
    entries = [
        holder
        for holder in account.holders
        if words
        and sort_name_words(holder.name) == words
        # An entry may state only the year.
        and (not party.birth_date or party.birth_date.startswith(holder.birth_date))
    ]
    details = set(map(get_trusted_details, entries))
    has_earlier_hit = any(
        hit.party.mark == party.mark and get_trusted_details(hit.party) not in details
        for hit in account.uncleared_hits
    )
    return [] if has_earlier_hit else entries


def _add_details(party: ScreenedParty, entry: ScreenedParty) -> ScreenedParty:
    """Keep the message's spelling, identifiers and locations, which may match on their own."""
    if get_trusted_details(entry) == NO_DETAILS:
        return party
    return replace(
        party,
        party_type=entry.party_type,
        birth_date=entry.birth_date,
        country=entry.country,
        has_directory_details=True,
    )
