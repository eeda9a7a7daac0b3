"""The commands `sandbox fund` and `sandbox close-day`, which act in the simulated RTGS."""

from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.cli.sandbox.commands import DEFAULT_FOLDER, Folder
from tallystick.deploy.sandbox.funding import BACKED_ASSET, open_rtgs
from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.reserve_statement import format_statement_name


def fund(
    amount: Annotated[str, typer.Argument(help=f"The amount in {BACKED_ASSET}.")],
    folder: Folder = DEFAULT_FOLDER,
    as_json: Json = False,
) -> None:
    """Fund your bank with a transfer in the simulated RTGS."""
    sandbox = Sandbox.load(folder)
    sandbox.require_running()
    try:
        reference = open_rtgs(sandbox).fund(sandbox.own.name, amount)
    except Refused as refusal:
        fail(refusal.detail)
    line = f"The RTGS booked {amount} {BACKED_ASSET} as {reference}. It is issued in a few seconds."
    print_result(as_json, {"reference": reference}, line)


def close_day(folder: Folder = DEFAULT_FOLDER, as_json: Json = False) -> None:
    """End the simulated RTGS's business day, so that a reserve statement is published."""
    sandbox = Sandbox.load(folder)
    sandbox.require_running()
    rtgs = open_rtgs(sandbox)
    day = rtgs.close_day()
    path = rtgs.config.statements.resolve() / format_statement_name(BACKED_ASSET, day)
    line = f"The RTGS closed {day}. The statement appears in a few seconds: {path}"
    print_result(as_json, {"day": str(day), "statement": str(path)}, line)
