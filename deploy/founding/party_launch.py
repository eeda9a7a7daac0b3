"""Takes a party from its descriptor to a running network: configuration, node, and `launch`."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import path_exists
from tallystick.deploy.founding import party_config
from tallystick.deploy.founding.assembly import Founding, collect_countersignatures
from tallystick.deploy.founding.bank_template import write_bank_template
from tallystick.deploy.founding.ceremony import assemble_for_party
from tallystick.deploy.founding.exchange import NETWORK_FILE
from tallystick.deploy.founding.launch import Launch, Waiting
from tallystick.deploy.founding.node_process import (
    NodeProcess,
    is_node_running,
    needs_snapshot,
    start_node,
)
from tallystick.deploy.founding.party_folder import PartyFolder
from tallystick.server.process.log_setup import limit_logging_to_errors

SETUP_WAIT_S: Final = 120.0
"""How long `bank setup` waits for the admission of a new bank, and for its node."""


@dataclass(frozen=True, slots=True)
class LaunchOptions:
    """The options of `network launch`."""

    timeout_s: float
    start: bool = True
    """Whether to start the party's node in the background, unless it is running."""
    start_only: bool = False
    from_snapshot: bool = False
    configure_only: bool = False
    lists_books: bool | None = None
    """Whether network.json lists the party's books service. None leaves that unchanged."""


def launch_party(
    party: PartyFolder,
    exchange: Path | None,
    options: LaunchOptions,
    report: Callable[[str], None],
    ask_about_books: Callable[[], bool | None],
) -> int | None:
    """Return the network's protocol level once the party is ready, or None with `configure_only`.

    `ask_about_books` supplies a missing `lists_books` at a bank's first launch. Raises `Waiting` if
    the other parties do not act in time.
    """
    founding = ensure_founder_config(party, exchange)
    if founding is not None and (options.start_only or options.from_snapshot):
        raise OperationalError("--start-only and --from-snapshot are not for founders")
    is_new_bank = write_bank_template(party, party_config.read_charter_time_zone(party))
    lists_books = options.lists_books
    if lists_books is None and is_new_bank:
        lists_books = ask_about_books()
    if lists_books is not None:
        party_config.set_books_listed(party, is_listed=lists_books)
    if options.configure_only:
        return None
    launch = Launch(party, founding, exchange or party.path, start_only=options.start_only)
    return asyncio.run(_run_launch(party, launch, options, report))


async def prepare_for_setup(party: PartyFolder, report: Callable[[str], None]) -> None:
    """Start the node of a bank that has just joined, and wait until it can send transactions.

    Set-up then replaces the bank's seed with its other steps, so the root keys can be offline.
    """
    if not party_config.is_joining(party):
        return
    limit_logging_to_errors()
    launch = Launch(party, None, party.path, start_only=False, replaces_seed=False)
    try:
        await _run_launch(party, launch, LaunchOptions(SETUP_WAIT_S), report)
    except Waiting as reason:
        raise OperationalError(f"still waiting for {reason}; repeat this command") from None


async def _run_launch(
    party: PartyFolder, launch: Launch, options: LaunchOptions, report: Callable[[str], None]
) -> int:
    node: NodeProcess | None = None
    config = party.node_config
    if options.start and path_exists(config) and not is_node_running(config):
        from_snapshot = options.from_snapshot
        if not from_snapshot and party_config.read_own_founding(party) is None:
            from_snapshot = await needs_snapshot(config, options.timeout_s, report)
        node = start_node(config, from_snapshot=from_snapshot)
    return await launch.run(options.timeout_s, node, report)


def ensure_founder_config(party: PartyFolder, exchange: Path | None) -> Founding | None:
    """Write a founder's configuration if it is missing. Return None for a later party."""
    is_configured = path_exists(party.path / NETWORK_FILE)
    founding = party_config.read_own_founding(party)
    has_cofounders = founding is not None and len(founding.charter.parties) > 1
    if exchange is None and (has_cofounders or not is_configured):
        raise OperationalError("a founder must specify the folder with the ceremony's files")
    if exchange is not None and not is_configured:
        founding = collect_countersignatures(assemble_for_party(exchange, party), exchange)
        party_config.configure_founder(party, founding, unix_ms())
    return founding
