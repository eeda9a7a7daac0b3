"""The `tallystick fraud screening` commands, which manage sanctions lists and test names."""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from tallystick.cli.fraud import DEFAULT_CONFIG, Config, Json, _query_books, _settings
from tallystick.cli.output import error_text, fail, print_result
from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import OperationalError

if TYPE_CHECKING:
    from tallystick.services.books.queries.blocked_amounts import BlockedAmount
    from tallystick.services.books.read_snapshot import Books
    from tallystick.services.books.store.screening_lists import ListVersion
    from tallystick.services.fraud.config import FraudConfig

T = TypeVar("T")

EXIT_HIT = 3
"""Exit code of `check` for a name that matches. Errors exit with 1, and usage errors with 2."""

screening_app = typer.Typer(
    no_args_is_help=True, help="Import sanctions lists, and check names against them."
)

Bank = Annotated[str, typer.Option(help="Your bank's name or number on the network.")]
Threshold = Annotated[
    int | None,
    typer.Option(min=50, max=100, help="Lowest score of a hit. The default is the configured one."),
]


class ListFormat(StrEnum):
    """The formats in which lists are published."""

    OFAC_SDN = "ofac-sdn"
    OFAC_CONSOLIDATED = "ofac-consolidated"
    UN = "un"
    OPENSANCTIONS = "opensanctions"


@screening_app.command("import")
def import_(
    list_format: Annotated[
        ListFormat,
        typer.Argument(
            metavar="FORMAT", help="One of ofac-sdn, ofac-consolidated, un and opensanctions."
        ),
    ],
    path: Annotated[Path, typer.Argument(help="The list's file, or the folder of OFAC's files.")],
    bank: Bank,
    name: Annotated[
        str, typer.Option(help="The list to create or replace. Required for opensanctions.")
    ] = "",
    force: Annotated[
        bool, typer.Option("--force", help="Accept a list that is older or much shorter.")
    ] = False,
    config: Config = DEFAULT_CONFIG,
    as_json: Json = False,
) -> None:
    """Put a sanctions list in force. The fraud service then screens the whole directory again."""
    from tallystick.services.fraud.screening.list_import import READERS, import_list

    if list_format is ListFormat.OPENSANCTIONS and not name:
        fail(as_json, "OpenSanctions publishes many lists; name this one, for example --name eu")

    async def store(
        books: "Books", number: int, _: "FraudConfig"
    ) -> "tuple[ListVersion, bool, tuple[str, ...]]":
        read, named = READERS[list_format](path), name.strip().lower() or list_format.value
        stored = await books.database.keep(import_list, number, named, read, unix_ms(), force=force)
        return *stored, read.warnings

    version, is_new, warnings = _run(config, bank, as_json, store, "Nothing was imported.")
    print_result(
        as_json,
        _document(version) | {"changed": is_new, "warnings": warnings},
        *(f"warning: {each}" for each in warnings),
        _line(version),
        "The list is now in force." if is_new else "The list has not changed.",
    )


@screening_app.command("remove")
def remove(
    name: Annotated[str, typer.Argument(help="The list's name, as shown by `status`.")],
    bank: Bank,
    config: Config = DEFAULT_CONFIG,
    as_json: Json = False,
) -> None:
    """Take a list out of force. Its hits and their alerts are kept."""
    from tallystick.services.fraud.screening.list_import import remove_list

    async def end(books: "Books", number: int, _: "FraudConfig") -> None:
        await books.database.keep(remove_list, number, name.strip().lower(), unix_ms())

    _run(config, bank, as_json, end)
    print_result(as_json, {"removed": name}, f"{name} is no longer in force.")


@screening_app.command("status")
def status(
    bank: Bank,
    history: Annotated[bool, typer.Option("--history", help="Show earlier versions too.")] = False,
    config: Config = DEFAULT_CONFIG,
    as_json: Json = False,
) -> None:
    """Show the lists in force and the hits. Exits with 1 unless the whole directory has been
    screened against these lists.
    """
    from tallystick.services.books.store.screening_lists import list_versions
    from tallystick.services.fraud.screening.administration import BankStatus, bank_status
    from tallystick.services.fraud.screening.bank_parties import count_unnamed_accounts
    from tallystick.services.fraud.screening.composition import open_screener

    async def read(
        books: "Books", number: int, settings: "FraudConfig"
    ) -> "tuple[BankStatus, list[ListVersion], int]":
        async with open_screener(settings, books) as screener:
            unnamed = await books.ask(count_unnamed_accounts, screener.vault, number)
        versions = await books.database.read(list_versions, number, ended=history)
        return await books.database.read(bank_status, number), versions, unnamed

    found, versions, unnamed = _run(config, bank, as_json, read)
    problem, lists = found.problem(unix_ms()), list(map(_document, versions))
    print_result(
        as_json,
        {
            "lists": lists,
            "hits": found.hits,
            "unnamed_accounts": unnamed,
            "problem": problem or None,
        },
        *map(_line, versions),
        problem or "The whole directory has been screened against the lists in force.",
        f"Hits: {', '.join(f'{count:,} {state}' for state, count in found.hits.items())}.",
        f"Accounts that cannot be screened because the directory has no name: {unnamed:,}.",
    )
    raise typer.Exit(int(bool(problem)))


@screening_app.command("check")
def check(
    name: Annotated[list[str], typer.Argument(help="A name, BIC, LEI or IBAN.")],
    bank: Bank,
    threshold: Threshold = None,
    config: Config = DEFAULT_CONFIG,
    as_json: Json = False,
) -> None:
    """Show the list entries that match a name, and why. Stores nothing. Exits with 3 on a hit."""
    import msgspec

    from tallystick.services.fraud.screening.administration import search

    matches = _run(
        config,
        bank,
        as_json,
        lambda books, number, settings: search(
            books, number, " ".join(name), threshold or settings.screening_threshold
        ),
    )
    lines = []
    for each in matches:
        lines.append(
            f"{each.score:3}  {each.listed_name} ({each.list_name}, entry {each.entry_id})"
        )
        lines += [f"     {reason}" for reason in each.reasons]
        lines += [f"     {label}: {text}" for label, text in each.details]
    documents = [
        msgspec.structs.asdict(each)
        | {"fingerprint": each.fingerprint.hex(), "details": dict(each.details)}
        for each in matches
    ]
    print_result(
        as_json, {"matches": documents}, *(map(_printable, lines) if lines else ["No match."])
    )
    raise typer.Exit(EXIT_HIT if matches else 0)


@screening_app.command("payments")
def payments(bank: Bank, config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """List the amounts that hits have blocked, with the command that releases or seizes each."""
    from tallystick.services.books.queries.blocked_amounts import blocked_amounts
    from tallystick.services.books.visibility import Viewer

    async def read(books: "Books", number: int, _: "FraudConfig") -> "list[BlockedAmount]":
        return await books.ask(blocked_amounts, Viewer("screening", participant=number))

    amounts = _run(config, bank, as_json, read)
    found, lines = list(map(_blocked_document, amounts)), []
    for blocked, each in zip(amounts, found, strict=True):
        lines.append("{step:8}{amount} {asset} on account {account}".format_map(each))
        lines += [f"        {line}" for line in _next_step_lines(blocked)]
    print_result(as_json, {"payments": found}, *(lines or ["No amount is blocked by a hit."]))


def _next_step_lines(blocked: "BlockedAmount") -> list[str]:
    commands = _commands(blocked)
    if blocked.hits:
        return [
            commands.get(
                blocked.step, "Clear or confirm the hit in its case, or with `tallystick hits`."
            )
        ]
    return [
        "No case has this hit, for example after a restore. Review the payee, then run one of:",
        *commands.values(),
    ]


def _commands(blocked: "BlockedAmount") -> dict[str, str]:
    """Return the commands that release and seize a blocked amount."""
    from tallystick.network.wire.money import format_amount

    restriction, account, asset = blocked.restriction, blocked.account.hex(), blocked.asset
    amount = format_amount(restriction.amount_minor, asset.exponent)
    grounds = f"--reference {restriction.reference.hex()}"
    return {
        "release": f"tallystick controls lift {account} --only block {grounds}",
        "seize": f"tallystick controls seize {account} {amount} {asset.code} {grounds} "
        "--to BLOCKED_ACCOUNT --cosigner REVIEWER --approvals seizure.json",
    }


def _blocked_document(blocked: "BlockedAmount") -> dict[str, str]:
    from tallystick.network.wire.money import format_amount

    restriction, asset = blocked.restriction, blocked.asset
    return {
        "step": blocked.step,
        "amount": format_amount(restriction.amount_minor, asset.exponent),
        "asset": asset.code,
        "account": blocked.account.hex(),
        "reference": restriction.reference.hex(),
        "command": _commands(blocked).get(blocked.step, ""),
    }


@screening_app.command("evaluate")
def evaluate(
    pairs: Annotated[
        Path, typer.Argument(help="CSV file with the columns name1, name2, is_match.")
    ],
    threshold: Annotated[int, typer.Option(min=1, max=100, help="Lowest score of a hit.")] = 80,
    as_json: Json = False,
) -> None:
    """Measure precision and recall on labelled pairs of names, and list the missed matches."""
    from tallystick.services.fraud.screening import evaluation

    try:
        found = evaluation.evaluate(evaluation.read_pairs(pairs), threshold)
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    results = (
        ("at_threshold", f"At threshold {threshold}", found.at_threshold),
        ("cross_validated", "Cross-validated, tuned for F1", found.cross_validated),
        ("high_recall", "Cross-validated, tuned for recall 0.95", found.high_recall),
    )
    missed = [pair._asdict() | {"score": score} for pair, score in found.missed]
    print_result(
        as_json,
        {key: it._asdict() | {"f1": it.f1} for key, _, it in results} | {"missed": missed},
        *(
            f"{label}: precision {it.precision:.3f}, recall {it.recall:.3f}, F1 {it.f1:.3f}"
            for _, label, it in results
        ),
        f"Missed at threshold {threshold}: {len(missed)}",
        *(
            _printable(f"  line {it.line}, score {score}: {it.screened} / {it.listed}")
            for it, score in found.missed
        ),
    )


def _run(
    config: Path,
    bank: str,
    as_json: bool,
    work: "Callable[[Books, int, FraudConfig], Awaitable[T]]",
    consequence: str = "",
) -> T:
    """Run `work` with the books database and the bank's number, or exit with its error."""
    from tallystick.services.fraud.screening.administration import check_tables, resolve_bank

    async def checked(books: "Books") -> T:
        number = resolve_bank(books.genesis, bank)
        await books.database.read(check_tables)
        return await work(books, number, settings)

    try:
        settings = _settings(config)
        return _query_books(settings, checked)
    except (OSError, OperationalError) as error:
        fail(as_json, ". ".join(filter(None, (error_text(error), consequence))))


def _document(version: "ListVersion") -> dict[str, object]:
    return version._asdict() | {"digest": version.digest.hex()}


def _line(version: "ListVersion") -> str:
    dates = [f"published {version.published}"] if version.published else []
    dates += ["restored from a backup"] * (version.checked_ms == 0)
    for label, time_ms in (("last imported", version.checked_ms), ("ended", version.ended_ms)):
        if time_ms:
            dates.append(
                f"{label} {datetime.fromtimestamp(time_ms / 1_000, UTC):%Y-%m-%d %H:%M} UTC"
            )
    return (
        f"{version.name}, version {version.version}: {version.entries:,} entries, "
        f"{version.names:,} names; {', '.join(dates)}"
    )


def _printable(text: str) -> str:
    """Remove control characters, which a terminal would interpret, from the text of a list."""
    return "".join(each if each.isprintable() else " " for each in text)
