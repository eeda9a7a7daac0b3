"""The `tallystick rules replay` command, which shows the past payments that different limits would
have refused or allowed. It never modifies a ledger.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.extras import BOOKS
from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.cli.rules.chart import draw_chart
from tallystick.cli.rules.history_sources import LedgerHistory, ReplayHistory
from tallystick.cli.rules.limit_simulation import LimitsReplayResult, replay_limits
from tallystick.cli.rules.report import format_replay_result, replay_result_to_json
from tallystick.common.atomic_files import check_writable
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.admissions import list_known_banks
from tallystick.network.wire.errors import Refused
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.services.runtime.books_config import load_config
from tallystick.wallet.core.change_description import GovernanceState
from tallystick.wallet.core.change_file import FILE_BYTES_MAX, Entry, read_entries
from tallystick.wallet.core.change_plan import ChangePlanner
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotSent
from tallystick.wallet.transport.network_file import NetworkFile

if TYPE_CHECKING:
    from tallystick.services.database.read_snapshot import ReadSnapshot

T = TypeVar("T")

PAYMENTS_SHOWN_MAX = 20
"""Maximum number of payments listed in text output. `--json` lists up to 1,000."""

BOOKS_HELP = "Path to books.toml, to replay all blocks since genesis with payment references."
NODE_HELP = "Path to the node.toml of a stopped node."
BANK_HELP = "Name or number of the bank whose own rules the file contains."

rules_app = top_level_group("rules")


@rules_app.command("replay")
def replay(
    file: Annotated[
        Path,
        typer.Argument(help="File with the limits to test, in the format of `tallystick change`."),
    ],
    from_height: Annotated[
        int, typer.Option("--from", min=1, help="First block to report on.")
    ] = 1,
    books: Annotated[Path | None, typer.Option("--books", help=BOOKS_HELP)] = None,
    config: Annotated[Path | None, typer.Option("--config", help=NODE_HELP)] = None,
    chart: Annotated[
        Path | None,
        typer.Option("--chart", help="Write a chart of the results over time to this PNG file."),
    ] = None,
    as_json: Json = False,
    bank: Annotated[str | None, typer.Option("--bank", help=BANK_HELP)] = None,
) -> None:
    """Replay past payments against different limits, and show which would have been refused or
    allowed.
    """
    try:
        if (books is None) == (config is None):
            raise OperationalError(
                "specify either --books books.toml, or --config with the node.toml of a stopped "
                "node"
            )
        if chart is not None:
            check_writable(chart)
        limits, rules = _read_limits_and_rules(file)
        run_replay = partial(_replay_changes, limits, rules, bank, from_height, chart)
        if books is not None:
            document, lines = _run_on_books(books, run_replay, any_format=not rules)
        elif rules:
            raise OperationalError(
                f"{file} contains rules, which need past balances and customers: pass --books "
                "books.toml instead of --config"
            )
        else:
            document, lines = _run_on_ledger(config, run_replay)
    except (Refused, NotSent) as refusal:
        fail(f"{file}: {refusal.detail}")
    if chart is not None:
        lines.append(f"chart written to {chart}")
    print_result(as_json, document, *lines)


def _read_limits_and_rules(file: Path) -> tuple[list[Entry], list[Entry]]:
    """Return the `[[limit]]` tables and the rules of a governance change file.

    Other entries are ignored, because they do not refuse payments by themselves.
    """
    with file.open("rb") as stream:
        entries = read_entries(stream.read(FILE_BYTES_MAX + 1))
    limits = [entry for entry in entries if entry.table == "limit"]
    rules = [entry for entry in entries if "measure" in entry.values]
    if not limits and not rules:
        raise OperationalError(f"{file} contains no [[limit]], [[rule]] or [[bank_rule]] to test")
    return limits, rules


def _replay_changes(
    limits: list[Entry],
    rules: list[Entry],
    bank: str | None,
    first_height: int,
    chart: Path | None,
    history: ReplayHistory,
    snapshot: "ReadSnapshot | None" = None,
) -> tuple[dict[str, Any], list[str]]:
    """Replay the limits and the rules separately, and return the results as JSON and as text."""
    if first_height > history.height:
        raise OperationalError(
            f"block {first_height} does not exist; the latest block is {history.height}"
        )
    first_height = max(first_height, history.first)
    document: dict[str, Any] = {}
    lines: list[str] = []
    if limits:
        document, lines, replay_result = _replay_limits(limits, history, first_height)
    if rules and snapshot is not None:
        from tallystick.cli.rules.row_replay import replay_limit_rows

        document["rules"], rule_lines, timeline = replay_limit_rows(
            snapshot, history, rules, bank, first_height
        )
        if lines:
            lines.append("")
        lines += rule_lines
        if not limits:
            replay_result = timeline
    if chart is not None:
        draw_chart(replay_result, chart, "refused" if limits else "held or rejected")
    return document, lines


def _replay_limits(
    entries: list[Entry], history: ReplayHistory, first_height: int
) -> tuple[dict[str, Any], list[str], LimitsReplayResult]:
    current_limits = history.limits()
    terms = Terms.of(history.genesis).with_assets([limit.asset for limit in current_limits])
    planner = ChangePlanner(list_known_banks(history.genesis), terms, entries)
    limits = planner.build_change_items(GovernanceState(history.height, current_limits)).limits
    replay_result = replay_limits(history, limits, first_height)
    references = history.references(
        [(difference.account, difference.id) for difference in replay_result.differences]
    )
    document = replay_result_to_json(replay_result, limits, history.genesis, references)
    return document, format_replay_result(document, PAYMENTS_SHOWN_MAX), replay_result


def _run_on_books(config: Path, callback: Callable[[Any, Any], T], *, any_format: bool) -> T:
    """Call `callback` with the history and a snapshot of the books database."""

    if not BOOKS.is_installed():
        raise OperationalError(BOOKS.install_hint())
    from tallystick.cli.rules.books_history import BooksHistory
    from tallystick.services.database.read_snapshot import Books
    from tallystick.services.personal_data.vault import open_vault
    from tallystick.services.runtime.books_database import open_books

    async def run_query() -> T:
        settings = load_config(config)
        database = open_books(settings, config)
        try:
            genesis = NetworkFile.load(settings.network).genesis
            books = Books(database, genesis, vault=open_vault(settings, config))
            read = books.run_query_on_any_schema if any_format else books.run_query
            return await read(lambda snapshot: callback(BooksHistory(snapshot), snapshot))
        finally:
            await database.close()

    return asyncio.run(run_query())


def _run_on_ledger(config: Path | None, callback: Callable[[Any], T]) -> T:
    from tallystick.node.maintenance.ledger_source import locate_ledger, open_ledger_location

    location = locate_ledger(None, config, None)
    with open_ledger_location(location) as (store, _):
        return callback(LedgerHistory(Ledger(location.genesis, store)))
