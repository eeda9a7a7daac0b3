"""What an officer can do to a case. The API and the web pages share these checks.

Every action appends an event and its access log entry in one durable transaction.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final, assert_never

from sqlalchemy import Connection, Row, select

from tallystick.network.wire.errors import bad_field_error
from tallystick.network.wire.text_checks import plain
from tallystick.services.compliance.cases import case_payments, hit_decisions
from tallystick.services.compliance.cases.blocked_amount_queries import list_case_blocked_amounts
from tallystick.services.compliance.cases.closing import was_closed_by_service
from tallystick.services.compliance.cases.customer_queries import (
    find_frozen_customers,
    require_customer,
)
from tallystick.services.compliance.cases.filing import DEADLINE_MS, find_open_case
from tallystick.services.compliance.cases.queries import (
    UNASSIGNED,
    load_case_file,
    require_case,
    select_events,
)
from tallystick.services.compliance.cases.store import (
    CaseKey,
    EventKind,
    NewEvent,
    append_event,
    create_case,
    decrypt_event_texts,
    strip_salt,
)
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.database.queries.customers import list_customer_accounts
from tallystick.services.database.queries.name_lookup import require_readable_account
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.store.encryption import lookup_account_owners
from tallystick.services.database.tables.cases import CASE_EVENTS
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.authors import SUBJECT_MAX, pseudonymize_subject
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.tables import is_erasure_recorded
from tallystick.services.personal_data.vault import PersonId, Vault

TEXT_MAX: Final = 4_000
"""Maximum length of a note or reason, in characters."""
EVENTS_MAX: Final = 3_000
"""History length at which a case accepts only decisions. The case page shows the whole history."""
DEADLINE_MS_MAX: Final = 366 * 86_400_000
"""How far in the future a deadline may be."""


class CaseAction(StrEnum):
    """The changes that an officer can request."""

    NOTE = "note"
    ASSIGN = "assign"
    SET_DEADLINE = "set_deadline"
    DECIDE = "decide"
    REOPEN = "reopen"
    CLEAR_HIT = "clear_hit"
    CONFIRM_HIT = "confirm_hit"
    RETURN_PAYMENT = "return_payment"
    WAIVE_STEP = "waive_step"


DECISION_ACTIONS: Final = (
    CaseAction.DECIDE,
    CaseAction.CLEAR_HIT,
    CaseAction.CONFIRM_HIT,
    CaseAction.RETURN_PAYMENT,
    CaseAction.WAIVE_STEP,
)
"""The actions whose refusal the access log records."""
_PAYMENT_EVENTS: Final = {
    CaseAction.RETURN_PAYMENT: EventKind.RETURN_ORDERED,
    CaseAction.WAIVE_STEP: EventKind.STEP_WAIVED,
}


@dataclass(frozen=True, slots=True)
class CaseChange:
    """A requested change, with the fields that its action uses."""

    action: CaseAction
    text: str = ""
    """The note, or the reason. Only a change of owner may omit it."""
    owner: str = ""
    """The new owner's user name. Empty leaves the case unassigned."""
    deadline_ms: int | None = None
    outcome: CaseOutcome | None = None
    alert: str = ""
    """The id of the sanctions alert whose hit or payment is decided."""
    version: int | None = None
    """The version that the officer has read. A decision fails if an alert was added after it."""
    no_freeze_reason: str | None = None
    """Why the accounts of a confirmed hit's customer are not to be frozen."""
    signature: str = ""
    """The officer's signature in hex, if the bank requires one for this action."""


async def open_case(
    books: Books, officer: Officer, customer: bytes, reason: str, now_ms: int
) -> int:
    """Open a case on one of the bank's accounts or hub customers, and return its number.

    If the customer already has an open case, the reason is added to it as a note.
    """
    note = NewEvent(
        EventKind.NOTE, now_ms, text=require_text(reason, "a reason for opening the case")
    )
    return await _add_to_open_case(books, officer, customer, note)


async def record_submission(
    books: Books, officer: Officer, cases: Sequence[int], customer: bytes, event: NewEvent
) -> None:
    """Record why an officer submits a signed transaction, before it is sent.

    The event goes into `cases`, or else into the customer's open case or a new one. Sending the
    same decision and reason again adds nothing.
    """
    event = replace(event, text=require_text(event.text, "a reason for the decision"))
    if not cases:
        await _add_to_open_case(books, officer, customer, event)
        return
    author = await asyncio.to_thread(pseudonymize_subject, books.keys, officer.name)

    def write_events(connection: Connection) -> None:
        lock_access_log_head(connection, officer.bank)
        for number in cases:
            key = CaseKey(officer.bank, number)
            _append_once(connection, books.keys, key, replace(event, author=author))

    await books.database.write_durably(write_events)


def _append_once(connection: Connection, vault: Vault, key: CaseKey, event: NewEvent) -> None:
    require_case(connection, key)
    events = CASE_EVENTS.c
    is_same = (
        events.kind == event.kind.value,
        events.value == event.value,
        events.author == event.author,
    )
    rows = connection.execute(select_events().where(key.events(), *is_same)).all()
    if event.text not in map(strip_salt, decrypt_event_texts(vault, rows)):
        append_event(connection, vault, key, event)


async def _add_to_open_case(
    books: Books, officer: Officer, customer: bytes, event: NewEvent
) -> int:
    """Add an event to the customer's open case, or to a new one. A note can open a case itself."""
    account = None if len(customer) == ID_BYTES else customer

    def read_customer_accounts(snapshot: ReadSnapshot) -> tuple[bytes, ...]:
        if account is None:
            require_customer(snapshot, officer.bank, customer)
            return ()
        require_readable_account(snapshot, officer.viewer, account)
        return list_customer_accounts(snapshot, account)

    accounts = await books.run_query(read_customer_accounts)
    vault = books.keys
    author = await asyncio.to_thread(pseudonymize_subject, vault, officer.name)
    person_id = PersonId(customer)
    if account is not None:
        (person_id,) = await asyncio.to_thread(lookup_account_owners, vault, [account])

    def write_case(connection: Connection) -> int:
        lock_access_log_head(connection, officer.bank)
        if is_erasure_recorded(connection, person_id):
            raise bad_field_error("No case was opened: this customer has just been erased.")
        is_note = event.kind is EventKind.NOTE
        if (case := find_open_case(connection, officer.bank, accounts, person_id)) is None:
            deadline, text = str(event.time_ms + DEADLINE_MS), event.text if is_note else ""
            opening = NewEvent(EventKind.OPENED, event.time_ms, author, deadline, text=text)
            key = create_case(connection, vault, officer.bank, (account, person_id), opening)
        else:
            key = CaseKey(officer.bank, case.number)
            if is_note:
                _require_event_capacity(case)
                append_event(connection, vault, key, replace(event, author=author))
        if not is_note:
            _append_once(connection, vault, key, replace(event, author=author))
        return key.number

    return await books.database.write_durably(write_case)


async def change_case(
    books: Books, officer: Officer, number: int, change: CaseChange, now_ms: int
) -> int:
    """Apply a change to one of the bank's cases, and return the case's new version.

    Raises `Refused(NOT_FOUND)` if the case or alert does not exist, and `Refused(BAD_FIELD)` if the
    change is incomplete or the case's state does not allow it.
    """
    key = CaseKey(officer.bank, number)
    vault = books.keys
    event = await asyncio.to_thread(_build_event, vault, officer, change, now_ms)
    no_freeze_reason = _validate_freeze_choice(change)
    if no_freeze_reason or event.kind in (EventKind.HIT_CLEARED, *_PAYMENT_EVENTS.values()):
        hit_decisions.require_named_officer(await books.load_banks(), officer)
    accounts = await books.run_query(_read_case_accounts, key)
    is_hub_customer = False
    if event.kind is EventKind.DECIDED:
        if change.outcome is CaseOutcome.NOT_SUSPICIOUS:
            await books.run_query(_require_nothing_withheld, officer, number)
        await books.run_query(hit_decisions.require_freezes_applied, vault, key)
        await books.run_query(case_payments.require_payments_enforced, key)
    elif event.kind is EventKind.HIT_CONFIRMED:
        query = hit_decisions.is_alert_on_hub_customer
        is_hub_customer = await books.run_query(query, vault, key, event.alert)

    def apply_change(connection: Connection) -> int:
        lock_access_log_head(connection, key.bank)
        case = _prepare_case(connection, vault, key, event, accounts)
        events, signed = [event], (change.signature, officer.name)
        if event.kind is EventKind.DECIDED:
            _require_no_new_alert(connection, key, change.version)
            hit_decisions.require_hits_decided(connection, vault, key, CaseOutcome(event.value))
        elif change.action in _PAYMENT_EVENTS:
            snapshot = books.open_snapshot(connection)
            events = [case_payments.decide_payment(snapshot, key, event, *signed)]
        elif event.alert:
            hit = hit_decisions.require_alert_hit(connection, vault, key, event.alert)
            decision = connection, key.bank, hit, event
            if event.kind is EventKind.HIT_CLEARED:
                events = [hit_decisions.approve_clearance(*decision, *signed)]
            else:
                freeze = is_hub_customer, no_freeze_reason
                events = hit_decisions.apply_confirmation(*decision, *freeze)
        else:
            _require_event_capacity(case)
        for new_event in events:
            append_event(connection, vault, key, new_event)
        return int(case.version) + len(events)

    return await books.database.write_durably(apply_change)


def _prepare_case(
    connection: Connection, vault: Vault, key: CaseKey, event: NewEvent, accounts: Sequence[bytes]
) -> Row[Any]:
    """Return a case whose state allows an event. One that closed by itself accepts any event,
    because the officer or their program may not expect it to have closed.
    """
    case = require_case(connection, key)
    if event.kind is EventKind.REOPENED:
        if case.closed_ms is None:
            raise bad_field_error("The case is already open.")
        _require_no_other_case(connection, case, accounts)
    elif case.closed_ms is not None:
        if not was_closed_by_service(connection, key):
            if event.kind is not EventKind.NOTE:
                raise bad_field_error("The case is closed. Reopen it first.")
        elif event.kind is not EventKind.DECIDED:  # even a note, which may record a suspicion
            deadline = str(event.time_ms + DEADLINE_MS)
            reopening = NewEvent(EventKind.REOPENED, event.time_ms, event.author, deadline)
            append_event(connection, vault, key, reopening)
            return require_case(connection, key)
    return case


def _require_nothing_withheld(snapshot: ReadSnapshot, officer: Officer, number: int) -> None:
    """Refuse to call a case not suspicious while its money is blocked or its customer is frozen."""
    case = load_case_file(snapshot, officer, number)
    if any(hit.state != "cleared" for hit in case.hits):
        return  # `require_hits_decided` refuses this under the bank's lock.
    if list_case_blocked_amounts(snapshot, officer.viewer, case):
        raise bad_field_error(
            "Money in this case is still blocked. Release it, or choose another outcome."
        )
    keys = [customer.id for customer in case.summary.customers]
    keys += (account.party.account for account in case.accounts)
    if find_frozen_customers(snapshot, officer.bank, keys):
        raise bad_field_error("The customer is frozen. Lift the freeze, or choose another outcome.")


def check_confirmation(change: CaseChange) -> None:
    """Refuse the confirmation of a hit if one of its reasons is missing."""
    require_text(change.text, "a reason for the decision on the hit")
    _validate_freeze_choice(change)


def _validate_freeze_choice(change: CaseChange) -> str:
    """Return the reason not to freeze a confirmed customer's accounts, or "" to freeze them."""
    if change.no_freeze_reason is None:
        return ""
    if change.action is not CaseAction.CONFIRM_HIT:
        raise bad_field_error("A reason not to freeze applies only when you confirm a hit.")
    return require_text(change.no_freeze_reason, "a reason for not freezing the accounts")


def _read_case_accounts(snapshot: ReadSnapshot, key: CaseKey) -> tuple[bytes, ...]:
    account = require_case(snapshot.connection, key).account
    return () if account is None else list_customer_accounts(snapshot, account)


def _build_event(vault: Vault, officer: Officer, change: CaseChange, now_ms: int) -> NewEvent:
    """Validate the fields of a change, and return its event."""
    event = NewEvent(EventKind.NOTE, now_ms, pseudonymize_subject(vault, officer.name))
    match change.action:
        case CaseAction.NOTE:
            return replace(event, text=require_text(change.text, "a note"))
        case CaseAction.ASSIGN:
            text = _normalize_text(change.text)
            owner = change.owner.strip()
            if len(owner) > SUBJECT_MAX or not owner.isprintable() or owner == UNASSIGNED:
                raise bad_field_error(
                    f"The owner must be a user name of up to {SUBJECT_MAX} characters."
                )
            value = pseudonymize_subject(vault, owner) if owner else ""
            return replace(event, kind=EventKind.ASSIGNED, value=value, text=text)
        case CaseAction.SET_DEADLINE:
            deadline_ms = change.deadline_ms
            if deadline_ms is None or not now_ms < deadline_ms <= now_ms + DEADLINE_MS_MAX:
                raise bad_field_error(
                    "The deadline must be in the future, and at most a year from now."
                )
            text = require_text(change.text, "a reason for changing the deadline")
            return replace(event, kind=EventKind.DEADLINE, value=str(deadline_ms), text=text)
        case CaseAction.DECIDE:
            if change.outcome is None:
                raise bad_field_error("Choose an outcome for the case.")
            text = require_text(change.text, "a reason for the decision")
            return replace(event, kind=EventKind.DECIDED, value=change.outcome.value, text=text)
        case CaseAction.REOPEN:
            text = require_text(change.text, "a reason for reopening")
            return replace(
                event, kind=EventKind.REOPENED, value=str(now_ms + DEADLINE_MS), text=text
            )
        case CaseAction.CLEAR_HIT | CaseAction.CONFIRM_HIT:
            if not change.alert:
                raise bad_field_error("Specify the id of the sanctions alert.")
            is_cleared = change.action is CaseAction.CLEAR_HIT
            kind = EventKind.HIT_CLEARED if is_cleared else EventKind.HIT_CONFIRMED
            text = require_text(change.text, "a reason for the decision on the hit")
            return replace(event, kind=kind, alert=change.alert, text=text)
        case CaseAction.RETURN_PAYMENT | CaseAction.WAIVE_STEP:
            if not change.alert:
                raise bad_field_error("Specify the id of the payment's alert.")
            text = require_text(change.text, "a reason for the decision on the payment")
            kind = _PAYMENT_EVENTS[change.action]
            return replace(event, kind=kind, alert=change.alert, text=text)
        case _:
            assert_never(change.action)


def _require_no_other_case(
    connection: Connection, case: Row[Any], accounts: Sequence[bytes]
) -> None:
    """Refuse to reopen a case while its customer or party has another open one."""
    if other := find_open_case(connection, case.bank, accounts, case.person):
        raise bad_field_error(
            f"Case {other.number} is open for the same customer. Continue there, or close it first."
        )


def _require_no_new_alert(connection: Connection, key: CaseKey, version: int | None) -> None:
    """Refuse to close a case that has an alert which the officer has not seen."""
    if version is None:
        return
    is_new_alert = CASE_EVENTS.c.kind == EventKind.ALERT.value, CASE_EVENTS.c.number > version
    if connection.execute(select(CASE_EVENTS.c.number).where(key.events(), *is_new_alert)).first():
        raise bad_field_error(
            "A new alert was added after you loaded the case. Review it, then decide."
        )


def _require_event_capacity(case: Row[Any]) -> None:
    if case.version >= EVENTS_MAX:
        raise bad_field_error(
            f"The case has reached its limit of {EVENTS_MAX:,} events. Open a new case."
        )


def _normalize_text(text: str) -> str:
    text = text.replace("\r\n", "\n").strip()
    if len(text) > TEXT_MAX:
        raise bad_field_error(f"The text has {len(text):,} characters. Shorten it to {TEXT_MAX:,}.")
    if "\0" in text:
        raise bad_field_error("The text contains a NUL character. Remove it.")
    return text


def require_text(text: str, description: str) -> str:
    if not plain(text := _normalize_text(text)).strip():
        raise bad_field_error(f"Enter {description}.")
    return text
