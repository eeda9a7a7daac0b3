"""Erases a person at the operator's request, and signs the certificate of that erasure."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Final, NamedTuple

from tallystick.common.atomic_files import check_writable, write_output
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.books.people import erasure
from tallystick.services.books.people.erasure import SubjectData
from tallystick.services.books.people.person_scope import ALL_NAMES, NameChoice
from tallystick.services.books.people.purge import has_key_traces
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.access_log import (
    OPERATOR_AUTHOR,
    Access,
    append_access_log_entry,
)
from tallystick.services.database.tables.cases import OPERATOR
from tallystick.services.personal_data.erasure_certificate import (
    ErasureStatement,
    sign_erasure_certificate,
)
from tallystick.services.personal_data.identifiers import NAME, fold_text
from tallystick.services.personal_data.record_kinds import RecordKind
from tallystick.services.personal_data.tables import read_record_keys
from tallystick.services.personal_data.vault import PersonId
from tallystick.services.runtime.books_config import BooksConfig

_SEARCH_NOTICE: Final = (
    "search tokens in earlier backups can confirm a guessed name until the next purge has ended"
)
_KEY_NOTICE: Final = "the deleted keys can be recovered from the key database's files until"


class ErasureForbidden(OperationalError):
    """A retention period or a legal hold protects the person's data."""

    def __init__(self, obstacles: Sequence[str]) -> None:
        super().__init__("; ".join(obstacles))
        self.obstacles = obstacles


class ErasureResult(NamedTuple):
    """What was destroyed, and the names under which further records of the person may remain."""

    key_count: int
    deleted_records: dict[str, int]
    namesakes: list[str]
    shared_accounts: list[str]
    """The accounts whose keys remain, because others have used them."""
    traces: list[str]
    """What remains for now, as the certificate states it."""


async def erase_and_certify(
    books: Books,
    settings: BooksConfig,
    kinds: Sequence[RecordKind],
    person: PersonId,
    file: Path,
    request_reference: str,
    confirm: Callable[[SubjectData, date], None],
    choice: NameChoice = ALL_NAMES,
) -> ErasureResult:
    """Erase a person unless `confirm` raises, and write the signed certificate to `file`.

    Raises:
        ErasureForbidden: Nothing was erased.
        ScrubFailed: The person was erased and the certificate was written, but traces remain.
    """
    check_writable(file, replace=False)
    today = await erasure.fetch_retention_date(books)

    async def load_if_erasable() -> SubjectData:
        data = await erasure.load_subject_data(books, kinds, person, choice)
        affected, retention = data.shared.add_to(data.subject), (settings.keep_years, today)
        obstacles = data.find_erasure_blockers(*retention) or await books.database.read(
            erasure.find_confidential_blockers, books.keys, kinds, affected, *retention
        )
        if not (data.subject.ids or data.shared.own_records):
            obstacles.append("all these records are also those of the account's listed holder")
        if obstacles:
            raise ErasureForbidden(obstacles)
        return data

    data = await load_if_erasable()
    _check_request_reference(request_reference, data.shared.add_to(data.subject).identifiers)
    signing_credentials = settings.tls_key.read_bytes(), settings.tls_certificate.read_bytes()
    network = genesis_hash(books.genesis).hex()
    certificate = ErasureStatement(
        settings.name, network, request_reference, "", settings.keep_years, 0, {}
    )
    # Check the signing key before erasing anything.
    sign_erasure_certificate(certificate, *signing_credentials)
    confirm(data, today)
    checked_records = await books.database.read(read_record_keys, data.subject.ids)
    await load_if_erasable()  # a payment may have arrived while the operator read the prompt
    await log_access(books, "erasure", person)
    scrub_error = None
    try:
        key_count, deleted_records = await erasure.erase_subject(
            books, kinds, data.subject, shared=data.shared, checked_records=checked_records
        )
    except erasure.ScrubFailed as error:  # the person is gone, so only this run can certify it
        key_count, deleted_records, scrub_error = error.keys, error.records, error
    erased_at = datetime.now(UTC).isoformat(timespec="seconds")
    key_ids = [key_id.hex() for key_id in data.subject.ids]
    certificate = replace(
        certificate, erased_at=erased_at, keys=key_count, records=deleted_records, key_ids=key_ids
    )
    traces = _describe_traces(books, has_scrub_failed=scrub_error is not None)
    content = sign_erasure_certificate(certificate, *signing_credentials, "; ".join(traces))
    write_output(file, content, replace=False)
    if scrub_error is not None:
        raise scrub_error
    namesakes = _find_namesakes(books, data.subject.identifiers)
    return ErasureResult(key_count, deleted_records, namesakes, data.shared.identifiers, traces)


def _describe_traces(books: Books, has_scrub_failed: bool) -> list[str]:
    if has_scrub_failed:
        return [f"{_KEY_NOTICE} `personal-data repair` has succeeded", _SEARCH_NOTICE]
    with suppress(OperationalError):  # the certificate must be written in any case
        if not has_key_traces(books.keys):
            return [_SEARCH_NOTICE]
    return [f"{_KEY_NOTICE} the next nightly job has succeeded", _SEARCH_NOTICE]


async def log_access(books: Books, action: str, person: PersonId) -> None:
    """Record in the operator's access log that a command is about to use a person's data."""
    access = Access(OPERATOR, unix_ms(), OPERATOR_AUTHOR, action, f"person {person.hex()}")
    await books.database.write_durably(append_access_log_entry, access)


def _check_request_reference(request: str, identifiers: Sequence[str]) -> None:
    """Raise `OperationalError` if the reference of an erasure request contains the person's name or
    IBAN. The reference goes into the erasure certificate, which is kept permanently.
    """
    normalized_request = fold_text(request)
    names = [text.removeprefix(NAME).split() for text in identifiers if text.startswith(NAME)]
    ibans = [text.removeprefix("iban:").lower() for text in identifiers if text.startswith("iban:")]
    name_words = {word for name in names for word in name if len(word) > 2 and word.isalpha()}
    request_words = set(re.findall(r"[^\W\d_]+", normalized_request))
    contains_name = bool(name_words & request_words)
    contains_iban = any(iban in normalized_request.replace(" ", "") for iban in ibans)
    if contains_name or contains_iban:
        raise OperationalError(
            "--request contains the person's name or IBAN, and the certificate is kept "
            "permanently; use only your reference number"
        )


def _find_namesakes(books: Books, identifiers: Sequence[str]) -> list[str]:
    """Return each of a person's names that also belongs to a namesake who is recorded by name only,
    without an account.
    """
    return [
        identifier
        for identifier in identifiers
        if identifier.startswith(NAME) and books.keys.search_persons(identifier)
    ]
