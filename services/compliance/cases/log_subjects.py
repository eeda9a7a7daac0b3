"""Says what the subjects of access log entries refer to. The log itself holds no names."""

import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from sqlalchemy import select

from tallystick.services.compliance.alerts import AlertSource, derive_storage_key
from tallystick.services.compliance.cases.queries import build_case_summaries
from tallystick.services.compliance.cases.views import EVENT_NAMES, CaseSummary
from tallystick.services.compliance.holds import load_holds
from tallystick.services.database.queries.customer_names import find_customer_names
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.holdings import END_MS

_CASE: Final = re.compile(r"(?:^case |/cases/)([0-9]{1,9})\b")
_EVENT: Final = re.compile(r"case [0-9]+ event [0-9]+: (\w+)")
_FREEZE: Final = re.compile(r"freeze ([0-9a-f]{32})")
_CUSTOMER: Final = re.compile(r"/(?:customers|accounts)/([0-9a-f]{40}|[0-9a-f]{32})\b")
_HOLD: Final = re.compile(r"(?:/waiting/|held payment )([0-9a-f]{64})")
_PAYMENT: Final = re.compile(r"/payments/([0-9]{1,15}-[0-9]{1,9})\b")


class LogSubject(NamedTuple):
    """The records that a subject names, as far as they still exist."""

    case: CaseSummary | None
    event: str
    """The heading of the case's event, or empty."""
    customer: tuple[bytes, str] | None
    """The customer's key and name."""
    hold: IndexedPayment | None
    payment: str | None
    """The payment's position."""


def describe_subjects(
    snapshot: ReadSnapshot, officer: Officer, subjects: Iterable[str]
) -> dict[str, LogSubject]:
    """Return what each of one page's subjects refers to."""
    subjects, bank = set(subjects), officer.bank
    numbers = {subject: int(number) for subject, number in _search(_CASE, subjects)}
    for subject, hit in _search(_FREEZE, subjects):
        alert = ALERTS.c.key == derive_storage_key(bank, AlertSource.SANCTIONS, hit)
        numbers[subject] = (
            snapshot.connection.scalar(select(ALERTS.c.case_number).where(alert)) or 0
        )
    query = select(CASES).filter_by(bank=bank).where(CASES.c.number.in_(set(numbers.values())))
    summaries = build_case_summaries(snapshot, officer, snapshot.connection.execute(query).all())
    cases = {case.number: case for case in summaries}
    keys = {subject: bytes.fromhex(key) for subject, key in _search(_CUSTOMER, subjects)}
    names = find_customer_names(snapshot, bank, {(key, END_MS) for key in keys.values()})
    customers = {
        subject: (key, named.name) for subject, key in keys.items() if (named := names[key, END_MS])
    }
    digests = {subject: bytes.fromhex(digest) for subject, digest in _search(_HOLD, subjects)}
    held = load_holds(snapshot, officer.viewer, set(digests.values()))
    holds = {hold.digest: hold.payment for hold in held}
    events = {subject: EVENT_NAMES.get(kind, kind) for subject, kind in _search(_EVENT, subjects)}
    events |= {subject: "Freeze ordered" for subject, _ in _search(_FREEZE, subjects)}
    payments = dict(_search(_PAYMENT, subjects))
    return {
        subject: LogSubject(
            cases.get(numbers.get(subject, 0)),
            events.get(subject, ""),
            customers.get(subject),
            holds.get(digests.get(subject, b"")),
            payments.get(subject),
        )
        for subject in subjects
    }


def _search(pattern: re.Pattern[str], subjects: Iterable[str]) -> Iterator[tuple[str, str]]:
    return ((subject, match[1]) for subject in subjects if (match := pattern.search(subject)))
