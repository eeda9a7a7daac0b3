"""The `tallystick iso sample` command."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.output import print_text
from tallystick.hub import HubMessage
from tallystick.hub.samples import SAMPLE_TYPES, build_sample, format_message
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import read


def print_sample(
    message_type: Annotated[
        str, typer.Argument(metavar="TYPE", help=f"One of {', '.join(SAMPLE_TYPES)}.")
    ],
    amount: Annotated[str, typer.Option(help="The amount of a new payment.")] = "125.00",
    currency: Annotated[str, typer.Option(help="The currency of a new payment.")] = "EUR",
    original: Annotated[
        Path | None, typer.Option(metavar="FILE", help="The payment or recall to refer to.")
    ] = None,
    instant: Annotated[
        bool, typer.Option("--instant", help="Make the pacs.008 instant. Send it immediately.")
    ] = False,
) -> None:
    """Print a valid ISO 20022 message for the sandbox, with new ids and today's date."""
    if (name := message_type.lower()) not in SAMPLE_TYPES:
        raise typer.BadParameter(f"use one of {', '.join(SAMPLE_TYPES)}", param_hint="TYPE")
    if instant and name != "pacs.008":
        raise typer.BadParameter("only a pacs.008 can be instant")
    payment = None if original is None else _validate_message(original.read_bytes())
    sample = build_sample(name, amount=amount, currency=currency, original=payment, instant=instant)
    print_text(format_message(_validate_message(sample.xml.encode())))


def _validate_message(content: bytes) -> HubMessage:
    try:
        message = read([content])[0]
    except Unreadable as error:
        raise typer.BadParameter(error.sentence) from None
    if message.faults:
        raise typer.BadParameter(str(message.faults[0]))
    return HubMessage(message.canonical.decode())
