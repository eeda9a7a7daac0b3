"""The `tallystick iso card`, `trust` and `prove` commands, which exchange gateway descriptors and
prove which message a payment was for.
"""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from tallystick.cli.output import error_text, fail, print_result
from tallystick.network.wire.errors import OperationalError, Refused

if TYPE_CHECKING:
    from tallystick.services.iso.interbank.commands import GatewayAdmin
    from tallystick.services.iso.interbank.gateway_descriptor import Card

T = TypeVar("T")

Config = Annotated[Path, typer.Option("--config", help="Path to the gateway's iso.toml.")]
Json = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]


def make_card(
    config: Config,
    address: Annotated[
        str,
        typer.Option(
            metavar="URL",
            help="URL at which other banks' gateways reach this one: https://HOST:PORT (default: "
            "the URL in the current descriptor).",
        ),
    ] = "",
    new_keys: Annotated[
        bool,
        typer.Option(
            "--new-keys",
            help="Generate new keys. The old ones are kept to decrypt incoming messages.",
        ),
    ] = False,
    add_to: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Add your signature to a descriptor that a colleague created, if the bank "
            "requires several signatures.",
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Create the descriptor file (card) that introduces this gateway to other banks, signed with
    the bank's root key. The gateway descriptor contains no secrets. Send it to the other banks.
    """

    async def work(desk: "GatewayAdmin") -> "tuple[Card, Path, int]":
        return await desk.make_card(address, new_keys=new_keys, add_to=add_to)

    card, file, missing = _with_gateway(config, work, as_json)
    lines = [
        f"{file} is the descriptor of bank {card.bank}'s gateway at {card.url}.",
        "Send it to the other banks. Each of them runs: tallystick iso trust FILE",
    ]
    if missing:
        lines = [
            f"{file} needs {missing} more signatures from the bank's root account.",
            f"Ask another key holder to run: tallystick iso card --add-to {file}",
        ]
    print_result(as_json, _document(card) | {"file": str(file), "missing": missing}, *lines)


def trust_card(
    config: Config,
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="[FILE]",
            help="Another bank's gateway descriptor. If omitted, list the trusted gateways.",
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Trust another bank's gateway, so that this gateway can send messages to it. The descriptor
    must be signed by that bank's root account.
    """

    async def work(desk: "GatewayAdmin") -> "list[tuple[Card, str]]":
        return await desk.known() if file is None else [await desk.know(file)]

    found = _with_gateway(config, work, as_json)
    lines = [
        f"bank {card.bank}, {name}: {card.url}, descriptor dated {_day(card)}"
        for card, name in found
    ]
    if file is not None:
        lines = [f"Now trusting {lines[0]}."]
    documents = [_document(card) | {"name": name} for card, name in found]
    print_result(
        as_json, {"cards": documents}, *(lines or ["No other bank's gateway is trusted yet."])
    )


def prove_message(
    config: Config,
    payment: Annotated[str, typer.Argument(help="The payment's id: 64 hex digits or a UETR.")],
    out: Annotated[Path, typer.Option("--out", "-o", help="Output file.")],
    as_json: Json = False,
) -> None:
    """Write a proof that links a settled payment to its ISO 20022 message. The payer's bank or the
    payee's bank can create the proof, and a third party can check it offline with `tallystick
    receipt verify`.

    The file contains the whole message, including names and accounts.
    """

    async def work(desk: "GatewayAdmin") -> None:
        await desk.prove(payment, out)

    _with_gateway(config, work, as_json)
    print_result(
        as_json,
        {"file": str(out)},
        f"Wrote the proof of this payment's message to {out}. Verify it with: tallystick "
        f"receipt verify {out}",
    )


def _with_gateway(config: Path, work: "Callable[[GatewayAdmin], Awaitable[T]]", as_json: bool) -> T:
    """Open the gateway's files and database and run `work` on them, exiting with a message on
    error.
    """
    import asyncio

    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.interbank.commands import open_gateway_admin

    async def run() -> T:
        async with open_gateway_admin(load_config(config)) as desk:
            return await work(desk)

    try:
        return asyncio.run(run())
    except Refused as refused:
        fail(as_json, refused.detail)
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))


def _document(card: "Card") -> dict[str, object]:
    return {"bank": card.bank, "address": card.url, "made_ms": card.made_ms}


def _day(card: "Card") -> str:
    return datetime.fromtimestamp(card.made_ms / 1000, UTC).strftime("%Y-%m-%d %H:%MZ")
