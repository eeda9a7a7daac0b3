"""Stores compliance alerts.

    await database.keep(raise_alerts, [NewAlert(AlertSource.RULE, bank, key, title, time_ms)])

The books service then files each alert in its customer's case (`cases.filing`).
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from hashlib import sha256
from typing import Any, Final

import msgspec
from sqlalchemy import Connection, Row, select
from sqlalchemy.dialects import postgresql, sqlite

from tallystick.common.errors import require_present
from tallystick.services.database.store.customer_payments import (
    decrypt_customer_name,
    load_customer_payments,
)
from tallystick.services.database.tables.alerts import ALERTS, TITLE_MAX
from tallystick.services.personal_data.identifiers import name_identifier
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import Topic, announce

UNPAID_REASON: Final = "The gateway received payment {}, and has not paid it."
"""Only this sentence links a stored alert to such a payment's id, so it never changes."""
_UNPAID_PATTERN: Final = re.compile(UNPAID_REASON.format("([0-9a-f]{64})"))


class AlertSource(StrEnum):
    """What raised an alert."""

    MODEL = "model"
    RULE = "rule"
    SANCTIONS = "sanctions"


class AlertSide(StrEnum):
    """The direction of an alert's payment, as seen from the bank's own customer."""

    OUTGOING = "outgoing"
    INCOMING = "incoming"


class AlertDetails(msgspec.Struct, frozen=True, omit_defaults=True):
    """The explanation of an alert. Only the alert's bank sees it."""

    reasons: tuple[str, ...] = ()
    """Sentences for the officer, most significant first. They may state thresholds."""
    facts: tuple[tuple[str, str], ...] = ()
    """Labelled values, such as `("List entry", "OFAC 1234")`."""
    screened_name: str = ""
    """The name that matched a sanctions list. If it is set, all details are encrypted."""
    hit: str = ""
    """The id under which sanctions screening clears or confirms the hit."""
    customer_name: str = ""
    """The name of a customer of the payment hub. If it is set, all details are encrypted."""
    author: str = ""
    """The pseudonym of the user who ordered a freeze, for the case's history."""

    @property
    def unpaid_id(self) -> bytes | None:
        """The id of the alert's payment, if the gateway had it screened without paying it."""
        match = _UNPAID_PATTERN.fullmatch(self.reasons[0]) if self.reasons else None
        return bytes.fromhex(match[1]) if match else None


@dataclass(frozen=True, slots=True)
class NewAlert:
    source: AlertSource
    bank: int
    """The bank that owns the alert."""
    key: str
    """The idempotency key, unique per bank and source. It must not contain a name."""
    title: str
    """The name of the rule or list. It is stored in plaintext."""
    raised_ms: int
    """The payment's block time, or the time of the screening."""
    account: bytes | None = None
    """The account of the bank's own customer. Alerts without one are grouped by person."""
    side: AlertSide | None = None
    position: int | None = None
    """The payment's ledger position, if it has been ordered."""
    digest: bytes | None = None
    """The payment's EIP-712 digest, if the alert is raised before the payment is ordered."""
    details: AlertDetails = field(default_factory=AlertDetails)
    subject_marks: tuple[str, ...] = ()
    """Identifiers of the one person who was screened. The default is `screened_name` alone."""
    gateway_payment: tuple[bytes, bytes] | None = None
    """The key of the `CustomerPayment` whose customer the alert is about."""


_DETAILS: Final = msgspec.json.Decoder(AlertDetails)


def raise_alerts(
    connection: Connection, alerts: Iterable[NewAlert], vault: Vault | None = None
) -> int:
    """Store the alerts whose idempotency keys are new, and return their number.

    An existing alert is never changed, because an officer may have read it. `vault` is required
    if an alert has a screened name, `subject_marks` or a `gateway_payment`.
    """
    dialect = postgresql if connection.dialect.name == "postgresql" else sqlite
    # A concurrent writer may insert the same key between the check and the insert.
    insert = dialect.insert(ALERTS).on_conflict_do_nothing(index_elements=["key"])
    stored_count = 0
    for batch in batched(alerts):
        alerts_by_key: dict[bytes, NewAlert] = {}
        for alert in batch:
            alerts_by_key.setdefault(derive_storage_key(alert.bank, alert.source, alert.key), alert)
        query = select(ALERTS.c.key).where(ALERTS.c.key.in_(list(alerts_by_key)))
        existing_keys = set(connection.scalars(query))
        new_keys = [key for key in alerts_by_key if key not in existing_keys]
        named = ((key, *_name_customer(connection, vault, alerts_by_key[key])) for key in new_keys)
        rows = [
            _build_alert_row(key, alert, person, vault) for key, alert, person in named if alert
        ]
        if rows:
            stored_count += len(connection.execute(insert.returning(ALERTS.c.number), rows).all())
            announce(connection, Topic.RECORDS)
    return stored_count


def decrypt_alert_details(
    vault: Vault | None, rows: Sequence[Row[Any]]
) -> list[AlertDetails | None]:
    """Return the details of each alert row, or None where they cannot be decrypted any more."""
    encrypted_rows = [row for row in rows if row.person is not None]
    plaintexts: dict[bytes, bytes | None] = {}
    if encrypted_rows and vault is not None:
        contents = vault.decrypt_many(
            ([PersonId(row.person)], row.details, alert_associated_data(row.key))
            for row in encrypted_rows
        )
        plaintexts = {row.key: data for row, data in zip(encrypted_rows, contents, strict=True)}
    payloads = (row.details if row.person is None else plaintexts.get(row.key) for row in rows)
    return [None if data is None else _DETAILS.decode(data) for data in payloads]


def alert_associated_data(key: bytes) -> str:
    """Return the associated data that binds encrypted details to their alert."""
    return "alert " + key.hex()


def alert_id(key: bytes) -> str:
    """Return an alert's public id. Row numbers would reveal how many alerts other banks have."""
    return key[:8].hex()


def derive_storage_key(bank: int, source: AlertSource, key: str) -> bytes:
    """Return the `key` column of the alert that has an idempotency key."""
    return sha256(msgspec.json.encode((bank, source, key))).digest()


def _name_customer(
    connection: Connection, vault: Vault | None, alert: NewAlert
) -> tuple[NewAlert | None, PersonId | None]:
    """Return an alert with its customer of the payment hub, if it has one, and that person. There
    is no alert about a customer who has been erased.
    """
    if (key := alert.gateway_payment) is None:
        return alert, None
    payment = load_customer_payments(connection, key[:1]).get(key)
    vault = require_present(vault, "an alert about a customer of the hub requires the vault")
    if payment is None or (customer := decrypt_customer_name(vault, payment)) is None:
        return None, None
    facts = ("Customer", customer.name), ("Customer's account", customer.account)
    details = msgspec.structs.replace(
        alert.details,
        facts=(*(fact for fact in facts if fact[1]), *alert.details.facts),
        customer_name=customer.name or customer.account,
    )
    return replace(alert, details=details), payment.person


def _build_alert_row(
    key: bytes, alert: NewAlert, person: PersonId | None, vault: Vault | None
) -> dict[str, object]:
    """Return an alert's row, with its details encrypted if they identify a person."""
    details = msgspec.json.encode(alert.details)
    screened_name = alert.details.screened_name
    if person or screened_name or alert.subject_marks:
        required_vault = require_present(vault, "an alert with a screened name requires the vault")
        identifiers = alert.subject_marks or (name_identifier(screened_name),)
        person = person or required_vault.get_or_create_person(*identifiers)
        details = required_vault.encrypt([person], details, alert_associated_data(key))
    return {
        "key": key,
        "bank": alert.bank,
        "source": alert.source.value,
        "title": alert.title.replace("\0", "")[:TITLE_MAX],
        "account": alert.account,
        "side": None if alert.side is None else alert.side.value,
        "position": alert.position,
        "digest": alert.digest,
        "raised_ms": alert.raised_ms,
        "person": person,
        "details": details,
    }
