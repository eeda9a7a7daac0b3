"""The `tallystick rules replay` command, which shows the past payments that different limits would
have refused or allowed. It never modifies a ledger.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, TypeVar

import typer

from tallystick.cli.books import books_install_hint
from tallystick.cli.output import error_text, fail, print_result
from tallystick.common.atomic_files import check_writable
from tallystick.network.wire.errors import OperationalError, Refused

T = TypeVar("T")

SHOWN_MAX = 20
"""Maximum number of payments listed in text output. `--json` lists up to 1,000."""

BOOKS = "Path to books.toml, to replay all blocks since genesis with payment references."
NODE = "Path to the node.toml of a stopped node."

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
) -> None:
    """Replay past payments against different limits, and show which would have been refused or
    allowed.
    """
    from tallystick.cli.rules.chart import draw
    from tallystick.cli.rules.history_sources import ReplayHistory
    from tallystick.cli.rules.limit_simulation import replay as play
    from tallystick.cli.rules.report import document_of, lines_of

    def work(history: ReplayHistory) -> tuple[dict[str, Any], list[str]]:
        limits = _limits(file, history)
        if from_height > history.height:
            raise OperationalError(
                f"block {from_height} does not exist; the latest block is {history.height}"
            )
        trial = play(history, limits, max(from_height, history.first))
        if chart is not None:
            draw(trial, chart)
        names = history.references([(each.account, each.id) for each in trial.differences])
        document = document_of(trial, limits, history.genesis, names)
        return document, lines_of(document, SHOWN_MAX)

    try:
        if (books is None) == (config is None):
            raise OperationalError("specify either --books books.toml, or --config with the node.toml of a stopped " "node")  # fmt: skip
        if chart is not None:
            check_writable(chart)
        document, lines = _in_books(books, work) if books is not None else _in_ledger(config, work)
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    except Refused as refused:
        fail(as_json, f"{file}: {refused.detail}")
    if chart is not None:
        lines.append(f"chart written to {chart}")
    print_result(as_json, document, *lines)


def _limits(file: Path, history: Any) -> Any:
    """Read the proposed payment limits from a governance change file.

    Other entries are ignored, because they do not refuse payments by themselves.
    """
    from tallystick.wallet.core.change_description import GovernanceState
    from tallystick.wallet.core.change_file import FILE_BYTES_MAX, read_entries
    from tallystick.wallet.core.change_plan import ChangePlanner
    from tallystick.wallet.core.tx_builder import Terms

    with file.open("rb") as opened:
        entries = read_entries(opened.read(FILE_BYTES_MAX + 1))
    if any("measure" in entry.values for entry in entries):
        raise OperationalError(
            f"{file} contains rules, which the books service replays: run `tallystick change "
            f"{file} --dry-run --replay`. This command replays files with only [[limit]] tables"
        )
    limits = [entry for entry in entries if entry.table == "limit"]
    if not limits:
        raise OperationalError(f"{file} contains no [[limit]] to test")
    now = history.limits()
    terms = Terms.of(history.genesis).with_assets([limit.asset for limit in now])
    return (
        ChangePlanner(history.genesis, terms, limits)
        .parts(GovernanceState(history.height, now))
        .limits
    )


def _in_books(config: Path, work: Callable[[Any], T]) -> T:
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
            return await books.ask_any_format(lambda look: work(BooksHistory(look)))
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
