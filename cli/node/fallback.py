"""The `tallystick network fallback` command, which lists another bank's validator as a fallback."""

from json import dumps, loads
from typing import Annotated

import msgspec
import typer

from tallystick.cli.wallet_support.options import Json, Reader
from tallystick.cli.wallet_support.output import show_result
from tallystick.common.atomic_files import write_output
from tallystick.contracts.state import MEMBERSHIP
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile, Unreachable
from tallystick.wallet.tabular.text_encoding import to_utf8
from tallystick.wallet.transport.endpoints import Silent
from tallystick.wallet.transport.network_file import FallbackEntry


def set_fallback(
    validator: Annotated[str, typer.Argument(help="The validator's name on the ledger.")],
    url: Annotated[
        str, typer.Option(help="The validator's API address, as https://HOST:PORT.")
    ] = "",
    remove: Annotated[bool, typer.Option("--remove", help="Stop using the validator.")] = False,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Use another bank's validator as a fallback when your usual validator is down.

    The fallback validator's operator must first run `tallystick node host-bank --fallback`. The
    command pins the TLS key that the ledger lists for the validator, and adds it to network.json.
    """
    if remove == bool(url) or not (remove or url.startswith("https://")):
        raise typer.BadParameter("pass either --url https://HOST:PORT or --remove")
    entries = []
    if url:
        entries.append(reader.run(lambda wallet: _connect(wallet, validator, url), key=False))
    path = reader.network / "network.json" if reader.network.is_dir() else reader.network
    document = loads(to_utf8(path.read_bytes()))
    others = [entry for entry in document.get("fallbacks", ()) if entry["name"] != validator]
    document["fallbacks"] = others + msgspec.to_builtins(entries)
    write_output(path, dumps(document, indent=2).encode() + b"\n")
    names = [entry["name"] for entry in document["fallbacks"]]
    message = f"Fallback validators in {path}: {', '.join(names) or 'none'}"
    show_result(json, {"fallbacks": names}, message)


async def _connect(wallet: Wallet, name: str, url: str) -> FallbackEntry:
    """Return the validator's entry, after checking that it accepts the wallet's token."""
    if any(entry.name == name for entry in (*wallet.network.endpoints, *wallet.network.observers)):
        raise BadFile(f"network.json already lists {name} for regular use")
    record = await wallet.state_record("members")
    members = {entry.name: entry for entry in MEMBERSHIP.decode(record.value or b"").members}
    if (member := members.get(name)) is None:
        raise typer.BadParameter(f"there is no validator {name!r}; choose from {list(members)}")
    entry = FallbackEntry(name, url, member.tls_key_hash.hex(), member.id)
    endpoints = wallet.endpoints.like([entry])
    try:
        await endpoints.call(endpoints.all[0], "GET", "/v1/status", timeout_s=10)
    except Silent as error:
        hint = (
            "Check the address, and ask its operator to run `node host-bank --fallback`. If release "
            "0.3.0 issued your tokens, run `network rotate-issuer`."
        )
        raise Unreachable(str(error), hint=hint) from None
    finally:
        await endpoints.close()
    return entry
