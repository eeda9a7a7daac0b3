"""The `tallystick rules replay` command, which shows the past payments that different limits would
have refused or allowed. It never modifies a ledger.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer

from tallystick.cli.books import books_install_hint
from tallystick.cli.output import error_text, fail, print_result
from tallystick.common.atomic_files import check_writable
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.wallet.errors import NotSent

if TYPE_CHECKING:
    from tallystick.cli.rules.history_sources import ReplayHistory
    from tallystick.cli.rules.limit_simulation import LimitsReplayResult
    from tallystick.services.books.read_snapshot import ReadSnapshot
    from tallystick.wallet.core.change_file import Entry

T = TypeVar("T")

SHOWN_MAX = 20
"""Maximum number of payments listed in text output. `--json` lists up to 1,000."""

BOOKS = "Path to books.toml, to replay all blocks since genesis with payment references."
NODE = "Path to the node.toml of a stopped node."
BANK = "Name or number of the bank whose own rules the file contains."

rules_app = typer.Typer(
    no_args_is_help=True, help="Test proposed AML limits against past payments."
)


@rules_app.callback()
def _rules() -> None:
    """Do nothing. This callback makes Typer keep `replay` as a subcommand."""


@rules_app.command("replay")
def replay(
    file: Annotated[
        Path,
        typer.Argument(help="File with the limits to test, in the format of `tallystick change`."),
    ],
    from_height: Annotated[
        int, typer.Option("--from", min=1, help="First block to report on.")
    ] = 1,
    books: Annotated[Path | None, typer.Option("--books", help=BOOKS)] = None,
    config: Annotated[Path | None, typer.Option("--config", help=NODE)] = None,
    chart: Annotated[
        Path | None,
        typer.Option("--chart", help="Write a chart of the results over time to this PNG file."),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as JSON.")] = False,
    bank: Annotated[str | None, typer.Option("--bank", help=BANK)] = None,
) -> None:
    """Replay past payments against different limits, and show which would have been refused or
    allowed.
    """
    try:
        if (books is None) == (config is None):
            raise OperationalError("specify either --books books.toml, or --config with the node.toml of a stopped " "node")  # fmt: skip
        if chart is not None:
            check_writable(chart)
        limits, rules = _tables(file)
        work = partial(_replay, limits, rules, bank, from_height, chart)
        if books is not None:
            document, lines = _in_books(books, work, any_format=not rules)
        elif rules:
            raise OperationalError(
                f"{file} contains rules, which need past balances and customers: pass --books "
                "books.toml instead of --config"
            )
        else:
            document, lines = _in_ledger(config, work)
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    except (Refused, NotSent) as refused:
        fail(as_json, f"{file}: {refused.detail}")
    if chart is not None:
        lines.append(f"chart written to {chart}")
    print_result(as_json, document, *lines)


def _tables(file: Path) -> "tuple[list[Entry], list[Entry]]":
    """Return the `[[limit]]` tables and the rules of a governance change file.

    Other entries are ignored, because they do not refuse payments by themselves.
    """
    from tallystick.wallet.core.change_file import FILE_BYTES_MAX, read_entries

    with file.open("rb") as opened:
        entries = read_entries(opened.read(FILE_BYTES_MAX + 1))
    limits = [entry for entry in entries if entry.table == "limit"]
    rules = [entry for entry in entries if "measure" in entry.values]
    if not limits and not rules:
        raise OperationalError(f"{file} contains no [[limit]], [[rule]] or [[bank_rule]] to test")
    return limits, rules


def _replay(
    limits: "list[Entry]",
    rules: "list[Entry]",
    bank: str | None,
    first: int,
    chart: Path | None,
    history: "ReplayHistory",
    look: "ReadSnapshot | None" = None,
) -> tuple[dict[str, Any], list[str]]:
    """Replay the limits and the rules separately, and return the results as JSON and as text."""
    from tallystick.cli.rules.chart import draw

    if first > history.height:
        raise OperationalError(
            f"block {first} does not exist; the latest block is {history.height}"
        )
    first = max(first, history.first)
    document: dict[str, Any] = {}
    lines: list[str] = []
    if limits:
        document, lines, trial = _replay_limits(limits, history, first)
    if rules and look is not None:
        from tallystick.cli.rules.row_replay import replay_rows

        document["rules"], more, over_time = replay_rows(look, history, rules, bank, first)
        lines += ["", *more] if lines else more
        trial = trial if limits else over_time
    if chart is not None:
        draw(trial, chart, "refused" if limits else "held or rejected")
    return document, lines


def _replay_limits(
    entries: "list[Entry]", history: "ReplayHistory", first: int
) -> "tuple[dict[str, Any], list[str], LimitsReplayResult]":
    from tallystick.cli.rules.limit_simulation import replay as play
    from tallystick.cli.rules.report import document_of, lines_of
    from tallystick.wallet.core.change_description import GovernanceState
    from tallystick.wallet.core.change_plan import ChangePlanner
    from tallystick.wallet.core.tx_builder import Terms

    now = history.limits()
    terms = Terms.of(history.genesis).with_assets([limit.asset for limit in now])
    planner = ChangePlanner(history.genesis, terms, entries)
    limits = planner.parts(GovernanceState(history.height, now)).limits
    trial = play(history, limits, first)
    names = history.references([(each.account, each.id) for each in trial.differences])
    document = document_of(trial, limits, history.genesis, names)
    return document, lines_of(document, SHOWN_MAX), trial


def _in_books(config: Path, work: Callable[[Any, Any], T], *, any_format: bool) -> T:
    import asyncio

    try:
        import sqlalchemy  # noqa: F401
    except ModuleNotFoundError:
        raise OperationalError(books_install_hint()) from None
    from tallystick.cli.rules.books_history import BooksHistory
    from tallystick.services.books.config import load_config
    from tallystick.services.books.processes import open_books
    from tallystick.services.books.read_snapshot import Books
    from tallystick.services.personal_data.vault import open_vault
    from tallystick.wallet.transport.network_file import NetworkFile

    async def ask() -> T:
        settings = load_config(config)
        database = open_books(settings, config)
        try:
            genesis = NetworkFile.load(settings.network).genesis
            books = Books(database, genesis, vault=open_vault(settings, config))
            read = books.ask_any_format if any_format else books.ask
            return await read(lambda look: work(BooksHistory(look), look))
        finally:
            await database.close()

    return asyncio.run(ask())


def _in_ledger(config: Path | None, work: Callable[[Any], T]) -> T:
    from tallystick.cli.ledger.ledger_source import locate_ledger, opened
    from tallystick.cli.rules.history_sources import LedgerHistory
    from tallystick.node.core.ledger.ledger import Ledger

    place = locate_ledger(None, config, None)
    with opened(place) as (store, _):
        return work(LedgerHistory(Ledger(place.genesis, store)))
