"""The `tallystick network fallback` command, which lists another bank's validator as a fallback."""

from typing import Annotated

import typer

from tallystick.cli.wallet_support.options import Json, Reader
from tallystick.cli.wallet_support.output import show_result
from tallystick.deploy.site.fallbacks import UnknownValidator, save_fallback, verify_fallback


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
    entry = None
    if url:
        try:
            entry = reader.run(lambda wallet: verify_fallback(wallet, validator, url), key=False)
        except UnknownValidator as error:
            raise typer.BadParameter(str(error)) from None
    path = reader.network / "network.json" if reader.network.is_dir() else reader.network
    names = save_fallback(path, validator, entry)
    message = f"Fallback validators in {path}: {', '.join(names) or 'none'}"
    show_result(json, {"fallbacks": names}, message)
