"""The `tallystick node seal` and `tallystick node rekey` commands, which encrypt a data directory
and rotate its keys.
"""

import os
import time
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.node.commands import node_app
from tallystick.cli.options import Config, Json, settings_of
from tallystick.cli.output import fail, print_result
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import NodeConfig

ANSWER_SECONDS_MAX = 30.0
"""Timeout for a running node to switch to the new key, which takes two small synced writes."""
ASK_AGAIN_SECONDS = 3.0
REWRITING_SECONDS_MAX = 7 * 86_400.0
"""Maximum time that `--wait` waits for a running node."""
_POLL_SECONDS = 0.1

Wait = Annotated[
    bool,
    typer.Option(
        "--wait", help="Wait until every row has been re-encrypted with the new data keys."
    ),
]


@node_app.command("rekey")
def rekey(config: Config, wait: Wait = False, as_json: Json = False) -> None:
    """Rotate the storage key to the `new_key` set in node.toml. If `new_key` is not set, rotate
    only the data keys, which encrypt the stored rows.

    Afterwards only the new key can decrypt the data. The node re-encrypts the stored rows with new
    data keys gradually, a few rows per block. With `--wait`, the command waits until every row is
    re-encrypted. The node can be running or stopped, and a crash at any point loses no data.
    """
    from tallystick.node.storage.folder_lock import FolderInUse
    from tallystick.node.storage.key_sources import open_keys
    from tallystick.node.storage.keyring import head_of, is_sealed

    settings = settings_of(config, as_json)
    try:
        keys = open_keys(settings.storage.sources, settings.source.parent)
        if not keys or not is_sealed(settings.data):
            fail(
                as_json, f"the data in {settings.data} is not encrypted; see `tallystick node seal`"
            )
        try:
            _rekey_stopped_node(settings, wait, as_json)
            running = False
        except FolderInUse as taken:
            _ask_running_node(settings.data, taken.holder, keys[-1].id, wait, as_json)
            running = True
        head = head_of(settings.data)
    except OperationalError as error:
        fail(as_json, str(error))
    document = {"key": head.key, "rewriting": head.rewriting, "running": running}
    rest = (
        "are being re-encrypted, a few per block"
        if head.rewriting
        else "are encrypted with new data keys"
    )
    print_result(
        as_json,
        document,
        f"{settings.name}: the data can now be decrypted only with {keys[-1].source} (id "
        f"{head.key}).",
        f"  rows {rest}",
    )


def _rekey_stopped_node(settings: NodeConfig, wait: bool, as_json: bool) -> None:
    from tallystick.node.storage.encrypted_store import SealedStore
    from tallystick.node.storage.key_sources import open_keys
    from tallystick.node.storage.store_factory import open_store

    keys = open_keys(settings.storage.sources, settings.source.parent)
    store = open_store(settings.data, keys)
    try:
        if isinstance(store, SealedStore):
            store.rekey(keys[-1])
            for rows in store.rewrite_all() if wait else ():
                _progress(as_json, rows)
    finally:
        store.close()


def _ask_running_node(folder: Path, holder: int, wanted: str, wait: bool, as_json: bool) -> None:
    """Signal the node that is using `folder` to rotate its key, and wait until its keyring shows
    the change.
    """
    from tallystick.node.storage.key_rotation import SIGNAL
    from tallystick.node.storage.keyring import head_of

    before = head_of(folder).sequence
    ends, ask_again = time.monotonic() + ANSWER_SECONDS_MAX, 0.0
    while (head := head_of(folder)).sequence == before or head.key != wanted:
        if time.monotonic() > ends:
            fail(as_json, f"process {holder} did not switch to key {wanted}; check its log")
        if time.monotonic() > ask_again:  # a node that is just starting ignores the signal
            try:
                os.kill(holder, SIGNAL)
            except (ProcessLookupError, PermissionError) as error:
                fail(
                    as_json,
                    f"process {holder} is using {folder} and cannot be signalled: {error.strerror}",
                )
            ask_again = time.monotonic() + ASK_AGAIN_SECONDS
        time.sleep(_POLL_SECONDS)
    ends = time.monotonic() + REWRITING_SECONDS_MAX
    while wait and head_of(folder).rewriting and time.monotonic() < ends:
        time.sleep(_POLL_SECONDS)


@node_app.command("seal")
def seal(config: Config, as_json: Json = False) -> None:
    """Encrypt a stopped node's plaintext data with the storage key set in node.toml.

    The plaintext files are deleted but not securely wiped, so assume that the disk still contains
    them.
    """
    from tallystick.node.storage.key_sources import open_keys
    from tallystick.node.storage.store_factory import seal_plain

    settings = settings_of(config, as_json)
    try:
        keys = open_keys(settings.storage.sources, settings.source.parent)
        if not keys:
            fail(as_json, f"{config} has no storage key; set `key` in [storage]")
        rows = seal_plain(settings.data, keys[0], lambda rows: _progress(as_json, rows))
    except (OperationalError, OSError) as error:
        fail(as_json, str(error))
    print_result(
        as_json,
        {"key": keys[0].id, "rows": rows},
        f"{settings.name}: encrypted {rows} rows with {keys[0].source} (id {keys[0].id}).",
    )


def _progress(as_json: bool, rows: int) -> None:
    if not as_json:
        typer.echo(f"  {rows} rows", err=True)
