"""Takes a party from its descriptor to a running network: configuration, node, and `launch`."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.founding import party_config
from tallystick.deploy.founding.assembly import Founding, collect_countersignatures
from tallystick.deploy.founding.bank_template import write_bank_template
from tallystick.deploy.founding.ceremony import assemble_for_party
from tallystick.deploy.founding.exchange import NETWORK_FILE
from tallystick.deploy.founding.launch import Launch
from tallystick.deploy.founding.node_process import is_node_running, needs_snapshot, start_node
from tallystick.deploy.founding.party_folder import PartyFolder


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
    is_new_bank = write_bank_template(party, exchange)
    lists_books = options.lists_books
    if lists_books is None and is_new_bank:
        lists_books = ask_about_books()
    if lists_books is not None:
        party_config.set_books_listed(party, is_listed=lists_books)
    if options.configure_only:
        return None
    launch = Launch(party, founding, exchange or party.path, start_only=options.start_only)
    node = None
    config = party.node_config
    if options.start and config.exists() and not is_node_running(config):
        from_snapshot = options.from_snapshot
        if founding is None and not from_snapshot:
            from_snapshot = asyncio.run(needs_snapshot(config, options.timeout_s, report))
        node = start_node(config, from_snapshot=from_snapshot)
    return asyncio.run(launch.run(options.timeout_s, node, report))


def ensure_founder_config(party: PartyFolder, exchange: Path | None) -> Founding | None:
    """Write a founder's configuration if it is missing. Return None for a later party."""
    is_configured = (party.path / NETWORK_FILE).exists()
    founding = party_config.read_own_founding(party)
    if exchange is None and (founding is not None or not is_configured):
        raise OperationalError("a founder must specify the folder with the ceremony's files")
    if exchange is not None and not is_configured:
        founding = collect_countersignatures(assemble_for_party(exchange, party), exchange)
        party_config.configure_founder(party, founding, unix_ms())
    return founding
