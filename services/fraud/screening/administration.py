"""The queries behind `tallystick fraud screening`. Its writes are in `operator_changes`."""

from typing import NamedTuple

from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.identifier_codes import parse_free_form_bic
from tallystick.network.wire.bank_directory import Banks
from tallystick.services.compliance.screening.hits import (
    ListMatch,
    ScreenedParty,
    count_dormant_hits,
    count_hits,
    count_reopened_hits,
)
from tallystick.services.compliance.screening.lists import (
    SILENT_MS,
    ListVersion,
    Progress,
    compute_current_digest,
    compute_lists_digest,
    describe_steps_before_import,
    list_versions,
    load_progress,
)
from tallystick.services.compliance.screening.signed_log import read_policy
from tallystick.services.database.migration_runner import has_pending_migrations
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.screening.bank_parties import CUSTOMER
from tallystick.services.fraud.screening.loaded_lists import load_lists
from tallystick.services.fraud.screening.namesakes import NO_DETAILS, PartyDetails
from tallystick.services.personal_data.payee_entry import compact_iban


class BankStatus(NamedTuple):
    """The state of one bank's screening."""

    lists: list[ListVersion]
    progress: Progress | None
    hits: dict[str, int]
    has_log: bool
    """Whether the signed log, which clearances need, has been started."""
    reopened_count: int = 0
    """How many of the open hits a restore has reopened."""
    dormant_count: int = 0
    """How many of those need no decision before their party's next payment."""
    steps_before_import: str = ""
    """What people must do before an import of the lists counts."""

    @property
    def hits_by_decision(self) -> dict[str, int]:
        """The hits by the officers' last recorded decision, which a restore does not change."""
        hits, count = self.hits, self.reopened_count
        return hits | {"open": hits["open"] - count, "cleared": hits["cleared"] + count}

    @property
    def is_in_force(self) -> bool:
        """Whether every pending payment has been checked against the lists (`list_activation`).
        The ledger's rules must also stop unscreened payments (`coverage`).
        """
        if self.progress is None or not self.progress.is_in_force:
            return False
        return self.progress.lists == compute_current_digest(self.lists)

    def describe_problem(self, now_ms: int) -> str:
        """Return why the directory is not known to be screened against the lists, or ""."""
        return self.describe_fault(now_ms) or self.describe_progress()

    def describe_fault(self, now_ms: int) -> str:
        """Return what stops the screening until an operator acts, or ""."""
        if not any(version.is_name_list for version in self.lists):
            return "No list is in force. Import one with `tallystick fraud screening import`."
        if stale_lists := [version.name for version in self.lists if version.needs_import]:
            return (
                "The database was restored from a backup. No payment is attested as clear until "
                f"you import these lists again: {', '.join(stale_lists)}."
            )
        if self.progress is None or now_ms - self.progress.reported_ms > SILENT_MS:
            return "The fraud service is not screening. Start it with `tallystick fraud run`."
        is_overdue = abs(now_ms - max(version.imported_ms for version in self.lists)) > SILENT_MS
        if is_overdue and self.progress.lists != compute_lists_digest(self.lists):
            return "The fraud service has not loaded these lists. See its log."
        return ""

    def describe_progress(self) -> str:
        """Return the work that follows every import, or "" if it is complete."""
        if self.progress is None or self.progress.lists != compute_lists_digest(self.lists):
            return "The fraud service has not loaded these lists yet."
        if self.progress.completed_ms is None:
            return f"Rescreening is in progress: {self.progress.screened:,} entries so far."
        return ""


def require_migrated_tables(connection: Connection) -> None:
    """Raise `OperationalError` if the database has not been migrated to this release."""
    if has_pending_migrations(connection):
        raise OperationalError(
            "the books database is not migrated to this release; run `tallystick bank setup`, or "
            "start this release's books service first"
        )


def resolve_bank(banks: Banks, text: str) -> int:
    """Return the number of the bank with this number or name. Raise `OperationalError` if there
    is none.
    """
    if bank := banks.find(text):
        return int(bank.id)
    known_banks = ", ".join(f"{bank.id} ({bank.name})" for bank in banks)
    raise OperationalError(
        f"--bank {text!r} is not a bank of this network; its banks are {known_banks}"
    )


def read_bank_status(connection: Connection, bank: int) -> BankStatus:
    """Read the state of a bank's screening."""
    lists = list_versions(connection, bank)
    progress = load_progress(connection, bank)
    is_restored = any(version.needs_import for version in lists)
    return BankStatus(
        lists,
        progress,
        count_hits(connection, bank),
        read_policy(connection, bank).is_started,
        count_reopened_hits(connection, bank),
        count_dormant_hits(connection, bank),
        describe_steps_before_import(connection, bank) if is_restored else "",
    )


async def search_lists(
    books: Books, bank: int, text: str, threshold: int, details: PartyDetails = NO_DETAILS
) -> tuple[ListMatch, ...]:
    """Match a name or an identifier against a bank's lists, without storing anything.

    Raises:
        OperationalError: The bank has no list, or the text cannot be a name.
    """
    if not any(map(str.isalnum, text)):
        raise OperationalError("the name must contain a letter or a digit")
    versions = await books.database.read(list_versions, bank)
    if not versions:
        raise OperationalError(f"bank {bank} has no sanctions list; import one first")
    lists = await load_lists(books.database, versions, threshold)
    party = ScreenedParty(
        text,
        CUSTOMER,
        identifiers=(parse_free_form_bic(text) or compact_iban(text),),
        birth_date=details.birth_date,
        party_type=details.party_type,
        country=details.country,
    )
    return lists.find_matches(party) or lists.match_document(text)
