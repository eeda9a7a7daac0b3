"""Opens the folders and the running node from which an export reads its blocks."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.export.node_blocks import ChainedBlockSource
from tallystick.node.maintenance.ledger_source import load_keys, load_node_keys, read_genesis
from tallystick.node.maintenance.node_client import NodeClient
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.replay.history_sources import open_history
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress


@dataclass(frozen=True, slots=True)
class Sources:
    """The options that say where to read blocks."""

    folders: Sequence[Path]
    config: Path | None
    genesis: Path | None
    keys: Sequence[str]
    token: Path | None
    node: str | None
    certificate: Path | None


@contextmanager
def open_block_source(
    sources: Sources, settings: NodeConfig | None, progress: Progress = ignore_progress
) -> Iterator[ChainedBlockSource]:
    """Open the folders and, if there is a token, the running node that `settings` describe."""
    if sources.token is None:
        if sources.node is not None or sources.certificate is not None:
            raise OperationalError("reading from a running node requires --token")
        history_context = open_history(
            sources.folders, sources.config, sources.genesis, sources.keys, progress
        )
        with history_context as (history, _):
            yield ChainedBlockSource(history)
        return
    token = sources.token.read_bytes().decode("ascii", "ignore").strip()
    if not token or not token.isprintable():
        raise OperationalError(f"{sources.token} must contain one access token and nothing else")
    if sources.node is not None and sources.certificate is not None:
        node = NodeClient.from_url(sources.node, sources.certificate, token)
    elif settings is not None and sources.node is None:
        certificate = sources.certificate or settings.tls_certificate
        node = NodeClient(settings.api_host, settings.api_port, certificate, token)
    else:
        raise OperationalError("--token requires --config, or --node with --certificate")
    genesis = sources.genesis or (None if settings is None else settings.genesis)
    if genesis is None:
        raise OperationalError("--genesis is required: give your own copy of the genesis file")
    with ExitStack() as stack:
        if sources.folders:
            history_context = open_history(sources.folders, None, genesis, sources.keys, progress)
            history, _ = stack.enter_context(history_context)
        else:
            history = History(read_genesis(genesis))
        if settings is not None and settings.storage.archive is not None:
            keys = (*load_keys(sources.keys), *load_node_keys(settings))
            archive = Archive(settings.storage.archive, keys)
            if archive.has_files:
                history.add_archive(archive)
        yield ChainedBlockSource(history, node)
