"""The procedures for personal data that involve both the books service and the gateway."""

import asyncio
import signal
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.people.erasure import SubjectData, fetch_all_payments
from tallystick.services.books.people.person_scope import NameChoice
from tallystick.services.books.people.retention import RetentionResult, RetentionRun
from tallystick.services.books.people.subject_requests import load_person
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.view_models import Line
from tallystick.services.iso.screening.withheld_records import omit_withheld_records
from tallystick.services.iso.store.needed_messages import has_needed_messages

if TYPE_CHECKING:
    from tallystick.services.runtime.books_config import BooksConfig


@dataclass(frozen=True, slots=True)
class Disclosure:
    """The data that a person may receive, and what was left out of it."""

    data: SubjectData
    payments: list[list[Line]]
    """The person's own payments on each of `data.accounts`."""
    hold_reason: str | None
    has_withheld_records: bool


async def prepare_disclosure(books: Books, text: str, choice: NameChoice) -> Disclosure:
    """Log an export of the data of the person whom `text` names, and return its content."""
    data = await load_person(books, KINDS, text, choice, "export")
    records = await books.database.read(omit_withheld_records, data.records)
    payments = []
    for account in data.accounts:
        own_payments = [
            payment
            for payment in await fetch_all_payments(books, account.account)
            if data.shared.is_own_payment(account.account, payment.time_ms)
        ]
        payments.append(own_payments)
    return Disclosure(
        # A legal hold would tell the person that they, or a counterparty, are under investigation.
        data=replace(data, records=records, hold=None, protected_count=0),
        payments=payments,
        hold_reason=None if data.hold is None else data.hold[0],
        has_withheld_records=any(len(records[kind]) < len(data.records[kind]) for kind in records),
    )


async def run_maintenance(
    books: Books, settings: "BooksConfig", dry_run: bool, minutes: int | None
) -> RetentionResult:
    """Run the nightly job, which SIGTERM stops. A dry run only finds who would be erased."""
    from tallystick.services.books.app.nightly_job import STEP_MINUTES, run_nightly_job, start_timer

    now_ms = unix_ms()
    minutes = minutes or STEP_MINUTES
    run = RetentionRun(books, KINDS, has_needed_messages, settings.keep_years, now_ms, dry_run)
    if dry_run:
        return await run.run(start_timer(minutes))
    retention = run if settings.erase_expired else None
    job = asyncio.create_task(run_nightly_job(books, KINDS, retention, now_ms, minutes))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, job.cancel)
    try:
        return await job
    except asyncio.CancelledError:
        raise OperationalError("the job was stopped; the next run continues it") from None
