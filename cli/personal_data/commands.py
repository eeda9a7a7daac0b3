"""The `tallystick people` commands, with which a data protection officer handles data subject
requests.
"""

import json
import re
import shlex
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.cli.books import Config, Json, require_books
from tallystick.cli.books_session import CommandError, erased_ids, run_with_books
from tallystick.cli.output import print_result
from tallystick.common.atomic_files import check_writable, write_output
from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import OperationalError

if TYPE_CHECKING:
    from tallystick.services.books.config import BooksConfig
    from tallystick.services.books.read_snapshot import Books
    from tallystick.services.personal_data.vault import PersonId

people_app = typer.Typer(
    no_args_is_help=True,
    help="Show, export and erase the personal data stored about a person.",
)

Person = Annotated[
    str,
    typer.Argument(
        help="A name, an IBAN, a ledger account, an account number (BIC/number), or user:SUBJECT."
    ),
]


people_app.callback()(require_books)


@people_app.command("show")
def show(person: Person, config: Config, as_json: Json = False) -> None:
    """Show all data stored about a person, and when it may be erased."""
    from tallystick.cli.personal_data.report import document_of, lines_of
    from tallystick.cli.record_kinds import KINDS
    from tallystick.services.books.erasure import subject_data

    async def work(books: "Books", settings: "BooksConfig") -> None:
        known = await subject_data(books, KINDS, await _find_person(books, person))
        await _log_access(books, "view", known.subject.ids[0])
        today = datetime.now(UTC).date()
        document = document_of(known, settings.keep_years, today)
        print_result(as_json, document, *lines_of(known, settings.keep_years, today))

    run_with_books(config, as_json, work)


@people_app.command("export")
def export(
    person: Person,
    config: Config,
    output: Annotated[Path, typer.Option("--output", "-o", help="Output file.")],
    as_json: Json = False,
) -> None:
    """Export all data stored about a person, including their payments, to a file that you can give
    them (GDPR articles 15 and 20).
    """
    from tallystick.cli.personal_data.report import document_of, payment_document
    from tallystick.cli.record_kinds import KINDS
    from tallystick.services.books.erasure import payments_of, subject_data

    async def work(books: "Books", settings: "BooksConfig") -> None:
        check_writable(output, private=True)
        known = await subject_data(books, KINDS, await _find_person(books, person))
        await _log_access(books, "export", known.subject.ids[0])
        # A legal hold would tell the person that they, or a counterparty, are under investigation.
        disclosed = replace(known, hold=None, protected=0)
        document = document_of(disclosed, settings.keep_years, datetime.now(UTC).date())
        for account in document["accounts"]:
            lines = await payments_of(books, bytes.fromhex(account["account"]))
            account["payments"] = [payment_document(line) for line in lines]
        content = json.dumps(document, indent=2, ensure_ascii=False).encode() + b"\n"
        write_output(output, content, private=True)
        hold = None if known.hold is None else known.hold[0]
        done: dict[str, object] = {"file": str(output), "bytes": len(content), "legal_hold": hold}
        print_result(
            as_json,
            done,
            f"{output}: {len(content):,} bytes, readable only by you. Delete it once the "
            "person has received it",
            *([] if hold is None else [f"The file does not mention the legal hold: {hold}"]),
        )

    run_with_books(config, as_json, work)


@people_app.command("erase")
def erase(
    person: Person,
    config: Config,
    certificate: Annotated[
        Path | None,
        typer.Option(
            "--certificate", help="Path for the erasure certificate. The file must not exist."
        ),
    ] = None,
    request: Annotated[
        str,
        typer.Option(
            "--request",
            help="Your reference number for the request, recorded in the certificate. Do not include a "
            "name.",
        ),
    ] = "",
    hold: Annotated[
        str,
        typer.Option(
            "--hold",
            metavar="REASON",
            help="Place a legal hold that prevents erasure, instead of erasing.",
        ),
    ] = "",
    free_hold: Annotated[
        bool, typer.Option("--free-hold", help="Lift the legal hold without erasing anything.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    as_json: Json = False,
) -> None:
    """Erase a person by destroying their keys, which makes their data unreadable in the books
    database and all its backups.

    Retention obligations are checked first. The command writes a signed erasure certificate;
    `tallystick people certify` records its hash on the ledger.
    """
    if bool(hold) + free_hold + (certificate is not None) != 1:
        raise typer.BadParameter(
            "specify exactly one of --certificate FILE, --hold REASON and --free-hold"
        )

    async def work(books: "Books", settings: "BooksConfig") -> None:
        found = await _find_person(books, person)
        if certificate is None:
            books.keys.hold(found, hold, unix_ms())
            said = (
                f"this person may not be erased: {hold}"
                if hold
                else "the legal hold has been lifted"
            )
            print_result(as_json, {"legal_hold": hold or None}, said)
            return
        await _erase(books, settings, found, certificate, request, yes, as_json)

    run_with_books(config, as_json, work)


@people_app.command("separate")
def separate(
    identifiers: Annotated[
        list[str],
        typer.Argument(
            help="The IBANs, accounts or account numbers that belong to the other person."
        ),
    ],
    config: Config,
    as_json: Json = False,
) -> None:
    """Detach identifiers that were attributed to a person by mistake.

    The detached identifiers, and the records that refer to them, are then stored under a separate
    person.
    """
    from tallystick.cli.record_kinds import KINDS
    from tallystick.services.books import person_separation
    from tallystick.services.personal_data.identifiers import NAME, marks_for_query

    async def work(books: "Books", _: "BooksConfig") -> None:
        people = {await _find_person(books, each) for each in identifiers}
        ids, marks = books.keys.same(min(people))
        unique = {mark for mark in marks if not mark.startswith(NAME)}
        leaving = [unique.intersection(marks_for_query(each)) for each in identifiers]
        if not all(leaving):
            raise CommandError(
                "BAD_FIELD",
                "specify IBANs, ledger accounts or BIC/numbers of one person; names cannot be used",
            )
        await person_separation.separate(books, KINDS, ids[0], set().union(*leaving))
        sides = min(unique.difference(*leaving)), min(leaving[0])
        kept, split = (list(books.keys.same(books.keys.person(each))[1]) for each in sides)
        lines = f"one person: {', '.join(kept)}", f"the other: {', '.join(split)}"
        print_result(as_json, {"remaining": kept, "separated": split}, *lines)

    run_with_books(config, as_json, work)


@people_app.command("repair")
def repair(
    config: Config,
    certificates: Annotated[
        list[Path] | None,
        typer.Option("--certificate", help="Also repeat the erasure recorded in this certificate."),
    ] = None,
    discard_unreadable: Annotated[
        bool,
        typer.Option("--discard-unreadable", help="Delete the records whose keys are missing."),
    ] = False,
    as_json: Json = False,
) -> None:
    """Reconcile the books database with the database of its encryption keys: finish incomplete
    erasures of personal data, and rebuild the search index.

    The services may keep running.
    """
    from tallystick.cli.record_kinds import KINDS
    from tallystick.services.books import key_reconciliation

    async def work(books: "Books", settings: "BooksConfig") -> None:
        key_reconciliation.log_erasures(books.keys, erased_ids(certificates or ()))
        done = await key_reconciliation.repair(books, KINDS, discard_unreadable=discard_unreadable)
        if done.remaining:
            raise CommandError("REPAIR_INCOMPLETE", *done.remaining)
        print_result(
            as_json,
            {"records": done.records, "keys": done.keys},
            f"The store and the key database match. Records deleted: {done.records:,}."
            f" Keys destroyed: {done.keys:,}.",
        )

    run_with_books(config, as_json, work)


async def _erase(
    books: "Books",
    settings: "BooksConfig",
    person: "PersonId",
    file: Path,
    request: str,
    yes: bool,
    as_json: bool,
) -> None:
    from tallystick.cli.personal_data.report import NOT_ERASABLE, lines_of
    from tallystick.cli.record_kinds import KINDS
    from tallystick.network.wire.genesis import genesis_hash
    from tallystick.services.books import erasure
    from tallystick.services.personal_data.erasure_certificate import Erased, signed

    check_writable(file, replace=False)
    known = await erasure.subject_data(books, KINDS, person)
    now = datetime.now(UTC)
    retention = settings.keep_years, now.date()
    if why_not := known.obstacles(*retention) or await books.database.read(
        erasure.confidential_obstacles, books.keys, KINDS, known.subject, *retention
    ):
        raise CommandError(
            "MAY_NOT_ERASE", *(f"this person may not be erased: {each}" for each in why_not)
        )
    _check_request(request, known.subject.marks)
    signing = settings.tls_key.read_bytes(), settings.tls_certificate.read_bytes()
    network = genesis_hash(books.genesis).hex()
    erased = Erased(settings.name, network, request, "", settings.keep_years, 0, {})
    signed(erased, *signing)  # check the signing key before erasing anything
    if not yes:
        typer.echo("\n".join(lines_of(known, settings.keep_years, now.date())), err=True)
        typer.confirm("Permanently erase this person?", abort=True, err=True)
    await _log_access(books, "erasure", person)
    incomplete = None
    try:
        keys, gone = await erasure.erase(books, KINDS, known.subject)
    except erasure.ScrubFailed as error:  # the person is gone, so only this run can certify it
        keys, gone, incomplete = error.keys, error.records, error
    erased_at = datetime.now(UTC).isoformat(timespec="seconds")
    ids = [each.hex() for each in known.subject.ids]
    erased = replace(erased, erased_at=erased_at, keys=keys, records=gone, key_ids=ids)
    content = signed(erased, *signing)
    namesakes = _namesakes(books, known.subject.marks)
    write_output(file, content, replace=False)
    if incomplete is not None:
        raise CommandError(
            "ERASURE_INCOMPLETE", str(incomplete), f"the erasure certificate was written to {file}"
        )
    document: dict[str, object] = {
        "certificate": str(file),
        "records": gone,
        "namesakes": namesakes,
        "not_reached": list(NOT_ERASABLE),
    }
    print_result(
        as_json,
        document,
        f"erased: {sum(gone.values()):,} records, {keys} {'key' if keys == 1 else 'keys'}",
        f"the certificate is {file}; put its hash on the ledger: tallystick people certify {file}",
        *(
            "some records have this name but no account, and may belong to this person: "
            f"tallystick people show {shlex.quote(each)}"
            for each in namesakes
        ),
        "not covered by this erasure:",
        *(f"  {each}" for each in NOT_ERASABLE),
    )


async def _log_access(books: "Books", action: str, person: "PersonId") -> None:
    """Record in the operator's access log that a command is about to use a person's data."""
    from tallystick.services.books.store.access_log import OPERATOR_AUTHOR, Access, append_access
    from tallystick.services.books.store.case_tables import OPERATOR

    access = Access(OPERATOR, unix_ms(), OPERATOR_AUTHOR, action, f"person {person.hex()}")
    await books.database.keep(append_access, access)


def _check_request(request: str, marks: Sequence[str]) -> None:
    """Raise `OperationalError` if the reference of an erasure request contains the person's name or
    IBAN. The reference goes into the erasure certificate, which is kept permanently.
    """
    from tallystick.services.personal_data.identifiers import NAME, folded

    said = folded(request)
    names = [each.removeprefix(NAME).split() for each in marks if each.startswith(NAME)]
    ibans = [each.removeprefix("iban:").lower() for each in marks if each.startswith("iban:")]
    named = {word for name in names for word in name if len(word) > 2 and word.isalpha()}
    if named & set(re.findall(r"[^\W\d_]+", said)) or any(
        each in said.replace(" ", "") for each in ibans
    ):
        raise OperationalError(
            "--request contains the person's name or IBAN, and the certificate is kept "
            "permanently; use only your reference number"
        )


def _namesakes(books: "Books", marks: Sequence[str]) -> list[str]:
    """Return each of a person's names that also belongs to a namesake who is recorded by name only,
    without an account.
    """
    from tallystick.services.personal_data.identifiers import NAME

    return [each for each in marks if each.startswith(NAME) and books.keys.meant(each)]


async def _find_person(books: "Books", text: str) -> "PersonId":
    """Return the one person who matches a search text, or raise `CommandError` if none or several
    do.

    People who were merged by mistake are first separated according to the payee directory.
    """
    from tallystick.cli.personal_data.report import ambiguous_person_message
    from tallystick.cli.record_kinds import KINDS
    from tallystick.services.books.person_separation import apply_corrections

    for each in books.keys.meant(text):
        await apply_corrections(books, KINDS, each)
    found = books.keys.meant(text)
    if not found:
        raise CommandError(
            "NOT_FOUND",
            f"no person matches {text!r}; enter a full name, an IBAN, a ledger account or "
            "BIC/number",
        )
    if len(found) > 1:
        marks = [books.keys.same(each)[1] for each in found]
        raise CommandError("AMBIGUOUS", ambiguous_person_message(marks, text))
    return found[0]
