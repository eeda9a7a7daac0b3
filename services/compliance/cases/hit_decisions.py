"""The rules for clearing and confirming a hit, and for closing a case that has hits."""

from dataclasses import replace

from sqlalchemy import Connection, select

from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.alerts import AlertSource, alert_id, decrypt_alert_details
from tallystick.services.compliance.cases import freezes
from tallystick.services.compliance.cases.hit_queries import find_hit_batch, list_waiting_batches
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.compliance.screening.hits import (
    ANY_ACCOUNT,
    FROZEN_CUSTOMER,
    Hit,
    load_hits,
    record_first_approval,
    update_hit,
)
from tallystick.services.compliance.screening.releases import (
    build_clearance,
    revoke_clearance,
)
from tallystick.services.compliance.screening.signed_log import (
    add_signature,
    name_signer,
    read_policy,
)
from tallystick.services.compliance.stops.orders import clear_hit, confirm_hit
from tallystick.services.database.queries.rejection_advice import describe_reason_code
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.vault import Vault


def require_named_officer(banks: Banks, officer: Officer) -> None:
    """Refuse the bank's own token, which its applications share and which names no person."""
    if officer.name.rpartition("/")[2] == banks.name_of(officer.bank):
        raise Refused(
            RejectReason.FORBIDDEN,
            "Your bank's application token cannot clear a hit, decline a freeze, return a payment "
            "or waive a step. Use an officer's own token with the scopes compliance and read:own.",
        )


def require_alert_hit(connection: Connection, vault: Vault, key: CaseKey, alert: str) -> Hit:
    """Return the hit of one of a case's alerts, or raise `Refused(NOT_FOUND)`."""
    if (hit := load_case_hits(connection, vault, key).get(alert)) is None:
        raise Refused(RejectReason.NOT_FOUND, f"Case {key.number} has no such sanctions hit.")
    return hit


def is_alert_on_hub_customer(
    snapshot: ReadSnapshot, vault: Vault, key: CaseKey, alert: str
) -> bool:
    """Return whether confirming an alert's hit freezes its party at the gateway."""
    hit = load_case_hits(snapshot.connection, vault, key).get(alert)
    return hit is not None and freezes.is_hub_customer(snapshot, vault, key.bank, hit)


def apply_confirmation(
    connection: Connection,
    bank: int,
    hit: Hit,
    event: NewEvent,
    is_hub_customer: bool,
    no_freeze_reason: str = "",
) -> list[NewEvent]:
    """Confirm a hit, and return the events to append."""
    should_freeze = not no_freeze_reason
    is_listed_customer = is_hub_customer and hit.party.role != FROZEN_CUSTOMER
    if not should_freeze and is_listed_customer and hit.is_freeze and hit.state != "cleared":
        raise bad_field_error("The customer is already frozen. Only clearing the hit lifts that.")
    if not should_freeze and hit.freeze_state == "done":
        raise bad_field_error("The accounts are already frozen. Lift that on their controls page.")
    # Confirming a customer again repeats a completed freeze, for example for a newer account.
    may_freeze_again = hit.freeze_state == "done" and hit.party.role in (
        "customer",
        FROZEN_CUSTOMER,
    )
    target_states = ("due", "done") if should_freeze else ("declined",)
    is_repeated = hit.state == "confirmed" and hit.freeze_state in target_states
    lacks_freeze = should_freeze and is_hub_customer and not hit.is_freeze
    if is_repeated and not (may_freeze_again or lacks_freeze or hit.first_approver):
        raise bad_field_error("The hit is already confirmed.")
    confirm_hit(connection, bank, hit.id.hex(), event.time_ms, freeze=should_freeze)
    if is_listed_customer:
        update_hit(connection, hit.id, account=ANY_ACCOUNT if should_freeze else None)
    revoke_clearance(connection, bank, hit)
    if should_freeze:
        return [event]
    return [event, replace(event, kind=EventKind.FREEZE_DECLINED, text=no_freeze_reason)]


def require_hits_decided(
    connection: Connection, vault: Vault, key: CaseKey, outcome: CaseOutcome
) -> None:
    """Refuse to close a case that has an undecided hit, or whose hits contradict the outcome."""
    states = {hit.state for hit in load_case_hits(connection, vault, key).values()}
    if "open" in states:
        raise bad_field_error("Clear or confirm every sanctions hit before you close the case.")
    if outcome is CaseOutcome.SANCTIONS_MATCH and "confirmed" not in states:
        raise bad_field_error("This case has no confirmed hit. Choose another outcome.")
    if (
        outcome in (CaseOutcome.NOT_SUSPICIOUS, CaseOutcome.FALSE_POSITIVE)
        and "confirmed" in states
    ):
        raise bad_field_error(
            "This case has a confirmed hit or a freeze. Lift it, or choose another outcome."
        )


def require_freezes_applied(snapshot: ReadSnapshot, vault: Vault, key: CaseKey) -> None:
    """Refuse to close a case while a customer's freeze is neither applied nor declined."""
    hits = {hit.id: hit for hit in load_case_hits(snapshot.connection, vault, key).values()}
    for hit in hits.values():
        code = hit.freeze_refusal
        refusal = f" The ledger refused it. {describe_reason_code(code)}" if code else ""
        if hit.freeze_state == "lift" and refusal:
            accounts = freezes.list_accounts_to_freeze(snapshot, vault, key.bank, hit)
            if freezes.list_unfrozen_accounts(snapshot, key.bank, accounts) != accounts:
                raise bad_field_error(
                    f"The freeze of a cleared hit is not lifted.{refusal} Lift it on the account's "
                    "controls page."
                )
        if hit.state == "confirmed" and hit.freeze_state not in ("done", "declined"):
            accounts = freezes.list_accounts_to_freeze(snapshot, vault, key.bank, hit)
            if unfrozen := freezes.list_unfrozen_accounts(snapshot, key.bank, accounts):
                raise bad_field_error(
                    f"Account {unfrozen[0].hex()} has a confirmed hit and is not frozen yet."
                    f"{refusal} Wait for the fraud service, stop the account's debits on its "
                    "controls page, or confirm the hit with a reason not to freeze."
                )


def approve_clearance(
    connection: Connection, bank: int, hit: Hit, event: NewEvent, signature: str, user: str
) -> NewEvent:
    """Record one reviewer's signature to clear a hit, and return the event to append."""
    if hit.state == "cleared":
        raise bad_field_error("The hit is already cleared.")
    batch = (
        None if hit.first_approver else find_hit_batch(list_waiting_batches(connection, bank), hit)
    )
    if batch:  # A signature on the hit alone would be another first one.
        raise bad_field_error(
            f"{batch.signed_by} has signed a batch that contains this hit. A second reviewer must "
            "sign the same batch, which is listed with the open hits."
        )
    policy, release = read_policy(connection, bank), build_clearance(hit)
    is_approved = add_signature(connection, bank, release, signature)
    event = replace(event, text=name_signer(policy, release, signature, user, event.text))
    if not is_approved:
        record_first_approval(connection, hit.id, event.author or "")
        return replace(event, kind=EventKind.CLEAR_APPROVED)
    apply_clearance(connection, bank, hit, event.time_ms)
    return event


def apply_clearance(connection: Connection, bank: int, hit: Hit, now_ms: int) -> None:
    """Clear a hit that has all its approvals, and have `closing` look at its cases."""
    clear_hit(connection, bank, hit.id.hex(), now_ms)
    update_hit(connection, hit.id, closing_due_ms=0)


def load_case_hits(connection: Connection, vault: Vault, key: CaseKey) -> dict[str, Hit]:
    """Return a case's sanctions hits by alert id, omitting erased ones."""
    case_filter = ALERTS.c.bank == key.bank, ALERTS.c.case_number == key.number
    rows = connection.execute(
        select(ALERTS).where(*case_filter, ALERTS.c.source == AlertSource.SANCTIONS.value)
    ).all()
    hit_ids = {
        alert_id(row.key): bytes.fromhex(details.hit)
        for row, details in zip(rows, decrypt_alert_details(vault, rows), strict=True)
        if details is not None and details.hit
    }
    hits = {hit.id: hit for hit in load_hits(connection, vault, key.bank, set(hit_ids.values()))}
    return {alert: hits[hit_id] for alert, hit_id in hit_ids.items() if hit_id in hits}
