"""Implements `tallystick ledger backup` and `tallystick ledger restore`."""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from tallystick.cli.ledger.ledger_source import guard_record, keys_named, keys_of, ledger_of
from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.node_client import NodeClient
from tallystick.cli.options import settings_of
from tallystick.cli.output import fail, print_result
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.backup.manifest import Manifest
from tallystick.node.maintenance.backup.restore import Restored, restore
from tallystick.node.maintenance.backup.writer import BackupWriter
from tallystick.node.maintenance.backup_segments import BACKED_UP, SEGMENT_BYTES
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.preflight import genesis_of

SIGNED_BEFORE = (
    "this node's double-sign guard is ahead of the restored ledger, so `tallystick node run` "
    "will refuse to start: a validator that has lost its votes must not vote. Replace it "
    "using the bank's spare id; the new node can use this ledger"
)


def back_up(config: Path, to: Path, token: Path | None, key: str | None, as_json: bool) -> None:
    """Back up a node's ledger to a directory and print a summary. If an access token is given, the
    data is fetched from the running node.
    """
    settings, display = settings_of(config, as_json), ProgressDisplay(as_json)
    try:
        keys = keys_of(settings) if key is None else keys_named([key])
        seals = keys[-1] if keys else None
        begin = partial(BackupWriter, to, genesis_of(settings), display, seals)
        manifest = _backed_up(settings, begin, token)
    except OperationalError as error:
        fail(as_json, str(error))
    display.finish()
    document = {
        "folder": str(to),
        "height": manifest.height,
        "link": manifest.link,
        "state_root": manifest.state_root,
        "rows": manifest.rows,
        "files": len(manifest.files),
        "key": None if seals is None else seals.id,
    }
    if seals is None:
        kept = "not encrypted, like the node's data: store it securely"
    else:
        kept = (
            f"encrypted with {seals.source} (key id {seals.id}): it cannot be restored without "
            "that key"
        )
    print_result(
        as_json,
        document,
        f"{to}: {settings.name} up to height {manifest.height:,}, {manifest.rows:,} rows",
        f"  state root {manifest.state_root}, certified by {'genesis' if not manifest.height else 'a quorum'}",
        f"  {kept}",
        "  it contains no keys, double-sign guard or votes; check it with `tallystick ledger verify`",
    )


def _backed_up(
    settings: NodeConfig, begin: Callable[[], BackupWriter], token: Path | None
) -> Manifest:
    if token is not None:
        if settings.role == "observer":
            raise OperationalError(
                "an observer node cannot be backed up while it is running: stop the observer, "
                "then run this command without --token"
            )
        try:
            text = token.read_text().strip()
        except OSError as error:
            raise OperationalError(f"{token}: {error.strerror}") from None
        client = NodeClient(settings.api_host, settings.api_port, settings.tls_certificate, text)
        writer = begin()
        for rows in client.rows():
            writer.add(rows)
        return writer.finish()
    with ledger_of(settings, to_read=True) as store:
        writer = begin()
        for rows in store.export(BACKED_UP, SEGMENT_BYTES):
            writer.add(rows)
        return writer.finish()


def restore_ledger(
    source: Path, config: Path, depth: str, opens: Sequence[str], as_json: bool
) -> None:
    """Restore a ledger from a backup, and print what was verified and whether the node may vote."""
    if depth not in ("merkle", "execute"):
        fail(as_json, f"--depth must be merkle or execute; got {depth!r}")
    settings, display = settings_of(config, as_json), ProgressDisplay(as_json)
    try:
        done = restore(
            source,
            settings.data,
            genesis_of(settings),
            Depth[depth.upper()],
            display,
            keys=keys_of(settings),
            opens=keys_named(opens),
        )
        signed = guard_record(settings) is not None
    except OperationalError as error:
        fail(as_json, str(error))
    display.finish()
    print_result(
        as_json, _restored_document(done, signed), *_restored_lines(done, settings, signed)
    )


def _restored_document(done: Restored, signed: bool) -> dict[str, object]:
    manifest = done.manifest
    return {
        "height": manifest.height,
        "link": manifest.link,
        "state_root": manifest.state_root,
        "rows": manifest.rows,
        "level": done.report.depth.name.lower(),
        "depth": done.report.depth.name.lower(),
        "may_vote": not signed,
    }


def _restored_lines(done: Restored, settings: NodeConfig, signed: bool) -> list[str]:
    manifest = done.manifest
    certifier = "a quorum of validators" if manifest.height else "genesis"
    lines = [
        f"{settings.data}: restored up to height {manifest.height:,}",
        f"  state root {manifest.state_root}: recomputed from the stored data, certified by {certifier}",
    ]
    if signed:
        return [*lines, f"  {SIGNED_BEFORE}"]
    return [*lines, "  the node will catch up from this height when it starts"]
