"""The `tallystick node encrypt` and `tallystick node rekey` commands, which encrypt a data
directory and rotate its keys.
"""

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Config, Json, load_node_settings
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.common.errors import OperationalError
from tallystick.deploy.validator.storage_keys import rotate_storage_key
from tallystick.node.node_keys import KeyFiles, list_key_files
from tallystick.node.storage.key_sources import open_keys

Wait = Annotated[
    bool,
    typer.Option(
        "--wait", help="Wait until every row has been re-encrypted with the new data keys."
    ),
]


def rekey(config: Config, wait: Wait = False, as_json: Json = False) -> None:
    """Rotate the storage key to the `new_key` set in node.toml. If `new_key` is not set, the
    command rotates only the data keys, which encrypt the stored rows.

    After the rotation, only the new storage key can decrypt the data and the encrypted key files.
    The node re-encrypts the stored rows with new data keys gradually, a few rows per block. With
    `--wait`, the command waits until every row is re-encrypted. The node can be running or stopped,
    and a crash at any point loses no data.
    """
    settings = load_node_settings(config)
    result = rotate_storage_key(settings, partial(_print_progress, as_json), wait=wait)
    document = {
        "key": result.key_id,
        "rewriting": result.is_rewriting,
        "running": result.is_running,
    }
    row_state = (
        "are being re-encrypted, a few per block"
        if result.is_rewriting
        else "are encrypted with new data keys"
    )
    print_result(
        as_json,
        document,
        f"{settings.name}: the data can now be decrypted only with {result.key_source} (id "
        f"{result.key_id}).",
        f"  rows {row_state}",
    )


def encrypt(config: Config, as_json: Json = False) -> None:
    """Encrypt a stopped node's plaintext data with the storage key set in node.toml.

    The plaintext files are deleted but not securely wiped, so assume that the disk still contains
    them.
    """
    from tallystick.node.storage.store_factory import encrypt_database

    settings = load_node_settings(config)
    try:
        keys = open_keys(settings.storage.sources, settings.source.parent)
        if not keys:
            fail(f"{config} has no storage key; set `key` in [storage]")
        key = keys[0]
        row_count = encrypt_database(
            settings.data, key, lambda rows: _print_progress(as_json, rows)
        )
    except (OperationalError, OSError) as error:
        fail(str(error))
    print_result(
        as_json,
        {"key": key.id, "rows": row_count},
        f"{settings.name}: encrypted {row_count} rows with {key.source} (id {key.id}).",
    )


def encrypt_keys(
    config: Config,
    tls: Annotated[
        bool,
        typer.Option("--tls", help="Also encrypt the TLS key. Other tools then cannot read it."),
    ] = False,
    as_json: Json = False,
) -> None:
    """Encrypt a node's vote key and checkpoint key with the storage key set in node.toml.

    The node can be running. The plaintext files are replaced but not securely wiped.
    """
    settings = load_node_settings(config)
    files = KeyFiles.from_config(settings)
    if not files.storage_keys():
        fail(f"{config} has no storage key; set `key` in [storage]")
    storage_key = files.storage_keys()[0]
    paths = files.rewrite(list_key_files(settings, tls=tls), storage_key)
    print_result(
        as_json,
        {"key": storage_key.id, "files": list(map(str, paths))},
        f"{settings.name}: encrypted {_format_file_names(paths)} with {storage_key.source} (id "
        f"{storage_key.id}).",
    )


def decrypt_keys(config: Config, as_json: Json = False) -> None:
    """Store a node's keys as plaintext files, as other tools require."""
    settings = load_node_settings(config)
    paths = KeyFiles.from_config(settings).rewrite(list_key_files(settings), None)
    document = {"files": list(map(str, paths))}
    print_result(as_json, document, f"{settings.name}: decrypted {_format_file_names(paths)}.")


def _format_file_names(paths: list[Path]) -> str:
    return ", ".join(path.name for path in paths) or "no further files"


def _print_progress(as_json: bool, rows: int) -> None:
    if not as_json:
        typer.echo(f"  {rows} rows", err=True)
