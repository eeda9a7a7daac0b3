"""The `tallystick keys` commands, which create, list and export key files."""

from pathlib import Path
from typing import Annotated

import msgspec
import typer

from tallystick.cli.wallet_support.options import Force, Json, PasswordFile
from tallystick.cli.wallet_support.output import report_errors, show_json, show_pairs, show_table
from tallystick.cli.wallet_support.wallet_factory import read_password
from tallystick.common.atomic_files import check_writable, write_output
from tallystick.wallet.errors import BadKeystore
from tallystick.wallet.keys import keystore

app = typer.Typer(no_args_is_help=True, help="Manage key files (Ethereum keystore, version 3).")


@app.command()
def new(
    path: Annotated[Path, typer.Argument(help="Key file to create.")],
    password_file: PasswordFile = None,
    force: Force = False,
    fast: Annotated[
        bool, typer.Option("--fast", help="Use weak key derivation. For tests only.")
    ] = False,
    json: Json = False,
) -> None:
    """Generate a key and save it in an encrypted file that only its owner can read."""
    from tallystick.wallet.keys.signers import LocalSigner

    with report_errors(json):
        check_writable(path, private=True, replace=force)
        password = read_password(password_file, confirm=True)
        if not password:
            raise BadKeystore("the password must not be empty", hint="Choose a password.")
        signer = LocalSigner.generate()
        document = msgspec.json.encode(signer.to_keystore(password, fast))
        content = msgspec.json.format(document, indent=2) + b"\n"
        write_output(path, content, private=True, replace=force)
        _show_key(
            {"file": str(path), "public_key": signer.key.hex(), "address": signer.address}, json
        )
        if not json:
            typer.echo(
                "hint:  To open an account for this key: tallystick account open --as BANK --key "
                f"{signer.key.hex()}",
                err=True,
            )


@app.command("list")
def list_(
    folder: Annotated[Path, typer.Argument(help="Directory of key files.")] = Path(),
    json: Json = False,
) -> None:
    """List the key files in a directory.

    No password is needed. Shows the Ethereum address of each key, but not its public key.
    """
    with report_errors(json):
        rows = []
        for path in sorted(folder.iterdir()):
            if (
                path.suffix == ".json"
                and path.is_file()
                and path.stat().st_size <= keystore.FILE_BYTES_MAX
            ):
                address = _read_keystore_address(path)
                if address is not None:
                    is_private = path.stat().st_mode & 0o077 == 0
                    rows.append({"file": path.name, "address": address, "private": is_private})
        if json:
            show_json({"keys": rows})
        else:
            show_table(
                ("file", "address", "readers"),
                [
                    (row["file"], row["address"], "owner" if row["private"] else "OTHERS TOO")
                    for row in rows
                ],
            )


@app.command()
def export(
    path: Annotated[Path, typer.Argument(help="Key file.")],
    password_file: PasswordFile = None,
    private: Annotated[
        bool,
        typer.Option(
            "--private", help="Also print the private key. Anyone who sees it can spend your funds."
        ),
    ] = False,
    json: Json = False,
) -> None:
    """Print the public key of a key file and, with --private, the private key."""
    from tallystick.wallet.keys.signers import LocalSigner

    with report_errors(json):
        signer = LocalSigner.from_keystore(path, read_password(password_file))
        document = {"public_key": signer.key.hex(), "address": signer.address}
        if private:
            document["private_key"] = signer.reveal().hex()
        _show_key(document, json)


def _show_key(document: dict[str, str], json: bool) -> None:
    if json:
        show_json(document)
    else:
        show_pairs({name.replace("_", " "): value for name, value in document.items()})


def _read_keystore_address(path: Path) -> str | None:
    """Return the address in a key file ("" if it has none), or None if the file is not a
    keystore.
    """
    try:
        document = keystore.load(path)
    except BadKeystore:
        return None
    is_keystore = {str(name).lower() for name in document} >= {"crypto"}
    return keystore.get_stored_address(document) if is_keystore else None
