"""Compares a party's matches with earlier decisions, and turns the rest into hits and alerts."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from sqlalchemy import Connection, func, select

from tallystick.services.compliance.alerts import (
    UNPAID_REASON,
    AlertSide,
    NewAlert,
    raise_alerts,
)
from tallystick.services.compliance.cases.match_alerts import build_match_alert
from tallystick.services.compliance.restores.account_stops import stop_debtor
from tallystick.services.compliance.restores.dormant_hits import wake_hits
from tallystick.services.compliance.screening.hits import (
    IS_ACTIVE,
    BlockedPayment,
    Hit,
    HitState,
    ListMatch,
    ScreenedParty,
    add_hit,
    link_account,
    load_hits_for_people,
)
from tallystick.services.compliance.screening.requests import (
    attempt_request_key,
    discard_clear_results,
    inbound_message_key,
    split_request_key,
    withhold_message,
)
from tallystick.services.compliance.stops.orders import stop_payment
from tallystick.services.compliance.stops.store import link_hit
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.screening import HITS
from tallystick.services.fraud.screening.decision_scope import covers_match, identify_party
from tallystick.services.personal_data.vault import Vault

_RECORDING_LOCK: Final = int.from_bytes(b"hits")
"""The advisory lock that keeps concurrent writers from each storing a hit for the same party."""


class Finding(NamedTuple):
    """A party that matches at least one list entry, and where the party was seen."""

    bank: int
    party: ScreenedParty
    matches: tuple[ListMatch, ...]
    account: bytes | None
    """The account of the bank's customer, under which an alert is filed."""
    payment: BlockedPayment | None = None
    incoming_position: int | None = None
    unscreened_position: int | None = None
    """The position of an outgoing payment that was ordered without a screening result."""
    foreign_payer: bytes | None = None
    """The payer of an incoming `payment`, which is then held back."""
    request_key: bytes | None = None
    """The request of an outgoing gateway payment, which may not be signed yet."""

    @property
    def occurrence(self) -> object:
        """Identifies the party and the payment, which have one alert for all the party's roles."""
        return self.bank, identify_party(self.party), self.payment, self.position, self.request_key

    @property
    def attempt(self) -> str:
        """The id of a payment that was rejected or awaits approval, in hex, or else ""."""
        key = self.request_key or b""
        payer, payment_id = split_request_key(key)
        return payment_id.hex() if key == attempt_request_key(payer, payment_id) else ""

    @property
    def position(self) -> int | None:
        """The position of the payment, if it was on the ledger when it was screened."""
        return (
            self.incoming_position if self.unscreened_position is None else self.unscreened_position
        )


def read_finding_state(connection: Connection, vault: Vault, finding: Finding) -> HitState:
    """Return "confirmed" if a reviewer has confirmed one of a finding's matches, "cleared" if all
    of them are cleared, and otherwise "open".
    """
    uncleared, unreviewed = _find_hits_and_new_matches(connection, vault, finding)
    if any(hit.state == "confirmed" for hit in uncleared):
        return "confirmed"
    return "open" if uncleared or unreviewed else "cleared"


def read_party_states(
    connection: Connection, vault: Vault, findings: Sequence[Finding]
) -> dict[ScreenedParty, HitState]:
    """Return the `read_finding_state` of each party in one bank's findings."""
    by_party = {finding.party: finding for finding in findings}
    return {party: read_finding_state(connection, vault, by_party[party]) for party in by_party}


def list_suspect_accounts(
    connection: Connection, vault: Vault, findings: Sequence[Finding]
) -> list[bytes]:
    """Return the accounts of the parties whose recorded findings have an active hit.

    A dormant hit does not count, because only a new payment may bring it back to the officers.
    """
    accounts = []
    for finding in findings:
        if finding.party.account is None:
            continue
        uncleared_hits, _ = _find_hits_and_new_matches(connection, vault, finding)
        ids = [hit.id for hit in uncleared_hits]
        if ids and connection.scalar(select(HITS.c.id).where(HITS.c.id.in_(ids), IS_ACTIVE)):
            accounts.append(finding.party.account)
    return accounts


def lock_recording(connection: Connection, findings: Sequence[Finding]) -> None:
    """Take the locks for recording these findings, access logs first, as every decision does."""
    if findings and connection.dialect.name == "postgresql":
        for bank in sorted({finding.bank for finding in findings}):
            lock_access_log_head(connection, bank)
        connection.execute(select(func.pg_advisory_xact_lock(_RECORDING_LOCK)))


def record_findings(
    connection: Connection, vault: Vault, findings: Sequence[Finding], now_ms: int
) -> int:
    """Store a hit for matches that no hit covers yet, and return the number of new hits.

    A new hit raises an alert, and so does each payment that involves an uncleared hit. Recording a
    finding again changes nothing.
    """
    lock_recording(connection, findings)
    new_hit_count, roles = 0, defaultdict[object, list[str]](list)
    for finding in findings:
        roles[finding.occurrence] += finding.party.role.split(", ")
    for finding in findings:
        uncleared_hits, new_matches = _find_hits_and_new_matches(connection, vault, finding)
        for hit in uncleared_hits:
            if (
                hit.party.account is None
                and finding.party.account is not None
                and not hit.is_freeze
            ):
                link_account(connection, vault, hit, finding.party.account)
        # An existing hit raises another alert only for a payment.
        is_payment = finding.payment is not None or finding.position is not None
        hits_to_alert = list(uncleared_hits) if is_payment or finding.attempt else []
        if is_payment or finding.request_key:
            wake_hits(connection, vault, finding.bank, [hit.id for hit in uncleared_hits], now_ms)
        if new_matches:
            new_hit = add_hit(connection, vault, finding.bank, finding.party, new_matches, now_ms)
            hits_to_alert.append(new_hit)
            uncleared_hits.append(new_hit)
            new_hit_count += 1
        is_new_to_account = new_matches or any(hit.party.account is None for hit in uncleared_hits)
        if is_new_to_account and finding.party.account is not None:
            discard_clear_results(connection, finding.bank, finding.party.account)
        for hit in uncleared_hits:
            _link_payment(connection, hit, finding, now_ms)
        role = ", ".join(dict.fromkeys(roles[finding.occurrence]))
        alerts = [_build_alert(finding, role, hit, now_ms) for hit in hits_to_alert]
        raise_alerts(connection, alerts, vault)
    return new_hit_count


def _link_payment(connection: Connection, hit: Hit, finding: Finding, now_ms: int) -> None:
    party = finding.party
    if party.is_own and party.is_instant and party.role == "debtor":
        stop_debtor(connection, finding.bank, hit.id, now_ms)
    if finding.payment is not None:
        payer = finding.foreign_payer
        if stop_payment(connection, finding.bank, hit.id, finding.payment, payer) and payer:
            key = inbound_message_key(payer, finding.payment.payment)
            withhold_message(connection, key, finding.incoming_position)
    elif finding.request_key is not None:
        key = finding.request_key
        unsigned = BlockedPayment(key, *split_request_key(key), "", 0, now_ms)
        link_hit(connection, hit.id, unsigned)


def _find_hits_and_new_matches(
    connection: Connection, vault: Vault, finding: Finding
) -> tuple[list[Hit], list[ListMatch]]:
    """Return the open or confirmed hits that cover the matches, and the matches without a hit."""
    person = vault.get_or_create_person(*finding.party.marks)
    identity = identify_party(finding.party)
    uncleared_hits, covered_keys = [], set[tuple[str, bytes]]()
    for hit in load_hits_for_people(connection, vault, finding.bank, [person]):
        if identify_party(hit.party) == identity:
            keys = {match.key for match in finding.matches if covers_match(hit, match)}
            covered_keys |= keys
            if keys and hit.state != "cleared":
                uncleared_hits.append(hit)
    return uncleared_hits, [match for match in finding.matches if match.key not in covered_keys]


def _build_alert(finding: Finding, role: str, hit: Hit, now_ms: int) -> NewAlert:
    position = finding.position
    digest = finding.payment.digest if finding.payment else None
    side, remark = None, ""
    if finding.unscreened_position is not None:
        side = AlertSide.OUTGOING
        remark = "The ledger accepted this payment without a screening result."
    elif position is not None:
        side = AlertSide.INCOMING
    elif finding.payment:
        side = AlertSide.OUTGOING
    elif finding.attempt:
        remark = UNPAID_REASON.format(finding.attempt)
    occasion = digest.hex() if digest is not None else finding.attempt or str(position)
    alert = build_match_alert(finding.bank, hit, finding.party, role, occasion, remark, now_ms)
    return replace(alert, account=finding.account, side=side, position=position, digest=digest)
