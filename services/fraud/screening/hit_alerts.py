"""Compares a party's matches with earlier decisions, and turns the rest into hits and alerts."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection

from tallystick.services.books.store.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    NewAlert,
    raise_alerts,
)
from tallystick.services.books.store.screening_hits import (
    BlockedPayment,
    Hit,
    ListMatch,
    ScreenedParty,
    add_blocked,
    add_hit,
    hits_of_people,
    link_account,
)
from tallystick.services.personal_data.vault import Vault

DESCRIBED_MAX: Final = 10
"""Maximum number of matches that an alert describes. The hit keeps all of them."""


class Finding(NamedTuple):
    """A party that matches at least one list entry, and where the party was seen."""

    bank: int
    party: ScreenedParty
    matches: tuple[ListMatch, ...]
    account: bytes | None
    """The account of the bank's customer, under which an alert is filed."""
    outgoing: BlockedPayment | None = None
    incoming_position: int | None = None


def is_cleared(connection: Connection, vault: Vault, finding: Finding) -> bool:
    """Return whether a reviewer has cleared every one of a finding's matches."""
    uncleared, unreviewed = _review_state(connection, vault, finding)
    return not uncleared and not unreviewed


def record_findings(
    connection: Connection, vault: Vault, findings: Sequence[Finding], now_ms: int
) -> int:
    """Store a hit for matches that no hit covers yet, and return the number of new hits.

    A new hit raises an alert, and so does each payment that involves an uncleared hit. Recording a
    finding again changes nothing.
    """
    added = 0
    for finding in findings:
        uncleared, unreviewed = _review_state(connection, vault, finding)
        for hit in uncleared:
            if hit.party.account is None and finding.party.account is not None:
                link_account(connection, vault, hit, finding.party.account)
        alerted = uncleared if finding.outgoing or finding.incoming_position is not None else []
        if unreviewed:
            alerted.append(
                add_hit(connection, vault, finding.bank, finding.party, unreviewed, now_ms)
            )
            added += 1
        if finding.outgoing is not None:
            for hit in alerted:
                add_blocked(connection, hit.id, finding.outgoing)
        raise_alerts(connection, [_alert(finding, hit, now_ms) for hit in alerted], vault)
    return added


def _review_state(
    connection: Connection, vault: Vault, finding: Finding
) -> tuple[list[Hit], list[ListMatch]]:
    """Return the open or confirmed hits that cover the matches, and the matches without a hit."""
    person, keys = vault.person(*finding.party.marks), {each.key for each in finding.matches}
    earlier = [
        hit
        for hit in hits_of_people(connection, vault, finding.bank, [person])
        if hit.party.identity == finding.party.identity
        and not keys.isdisjoint(each.key for each in hit.matches)
    ]
    covered = {each.key for hit in earlier for each in hit.matches}
    uncleared = [hit for hit in earlier if hit.state != "cleared"]
    return uncleared, [each for each in finding.matches if each.key not in covered]


def _alert(finding: Finding, hit: Hit, now_ms: int) -> NewAlert:
    party, payment, position = finding.party, finding.outgoing, finding.incoming_position
    described = hit.matches[:DESCRIBED_MAX]
    reasons = [
        f'{each.list_name} entry {each.entry_id}, "{each.listed_name}", scores {each.score}: '
        f"{'; '.join(each.reasons)}."
        for each in described
    ]
    if more := len(hit.matches) - len(described):
        reasons.append(f"{more} more entries match with lower scores.")
    facts = [("Role", party.role), ("Identifiers", ", ".join(party.identifiers))]
    facts.append(("Date of birth", party.birth_date))
    for each in described:
        facts += [
            (f"{each.list_name} {each.entry_id}: {label}", text) for label, text in each.details
        ]
    side = AlertSide.OUTGOING if payment else None if position is None else AlertSide.INCOMING
    return NewAlert(
        AlertSource.SANCTIONS,
        finding.bank,
        key=f"{hit.id.hex()} {payment.digest.hex() if payment else position}",
        title=", ".join(dict.fromkeys(each.list_name for each in hit.matches)),
        raised_ms=now_ms,
        account=finding.account,
        side=side,
        position=position,
        digest=payment.digest if payment else None,
        details=AlertDetails(
            tuple(reasons),
            tuple(each for each in facts if each[1]),
            party.name or party.identifiers[0],
            hit.id.hex(),
        ),
        subject_marks=party.marks,
    )
