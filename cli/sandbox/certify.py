"""The `tallystick sandbox certify` command."""

import re
import shlex
import subprocess
from dataclasses import astuple, dataclass
from decimal import Decimal
from functools import partial
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import EXIT_FAILED, fail, print_result
from tallystick.cli.sandbox.commands import DEFAULT_FOLDER, Folder
from tallystick.deploy.sandbox.certify.procedure import certify_hub
from tallystick.deploy.sandbox.certify.scenarios import SCENARIOS
from tallystick.hub import Customer
from tallystick.hub.samples import DEBTOR

_COMMAND_HELP = (
    "Instead of asking you, run `COMMAND balance IBAN` and "
    "`COMMAND pay IBAN AMOUNT NAME TOWN COUNTRY IBAN BIC`."
)
_ONLY_HELP = f"Play only this scenario (repeatable): {', '.join(SCENARIOS)}."


def certify(
    command: Annotated[str, typer.Option("--command", metavar="COMMAND", help=_COMMAND_HELP)] = "",
    only: Annotated[list[str] | None, typer.Option(metavar="NAME", help=_ONLY_HELP)] = None,
    timeout: Annotated[float, typer.Option(min=1, help="Seconds to wait for each step.")] = 120,
    delay: Annotated[
        float, typer.Option(min=0, help="Seconds that the hub needs to book or to retry.")
    ] = 2,
    folder: Folder = DEFAULT_FOLDER,
    as_json: Json = False,
) -> None:
    """Play scenarios against your payment hub, and report what it does wrong.

    The hub must connect to the printed address instead of the gateway's. Exit codes: 0 if every
    scenario passes, otherwise 1.
    """
    if not set(only or ()) <= SCENARIOS.keys():
        raise typer.BadParameter(f"use one of {', '.join(SCENARIOS)}", param_hint="--only")
    hub = _HubControl(command, timeout)
    report = partial(typer.echo, err=True)
    mistakes = certify_hub(folder, hub, only or SCENARIOS, timeout, delay, report)
    failures = [f"{name}: {text}" for name, text in mistakes.items() if text]
    summary = f"\nThe hub passed {len(mistakes) - len(failures)} of {len(mistakes)} scenarios."
    print_result(as_json, {"passed": not failures, "mistakes": mistakes}, summary, *failures)
    if failures:
        raise typer.Exit(EXIT_FAILED)


@dataclass(frozen=True, slots=True)
class _HubControl:
    """Operates the hub with its command, or else through the user."""

    command: str
    timeout_s: float

    def order_payment(self, amount: Decimal, creditor: Customer) -> None:
        fields = astuple(creditor)
        typer.echo(f"  Pay {amount} EUR from {DEBTOR.iban} to {', '.join(fields)}.", err=True)
        if self.command:
            self._run("pay", DEBTOR.iban, str(amount), *fields)

    def read_balance(self) -> Decimal:
        if self.command:
            return _parse_balance(self._run("balance", DEBTOR.iban))
        question = f"  Balance of {DEBTOR.iban}"
        return Decimal(typer.prompt(question, value_proc=_parse_balance, err=True))

    def _run(self, *arguments: str) -> str:
        try:
            command = [*shlex.split(self.command), *arguments]
            return subprocess.check_output(command, text=True, timeout=self.timeout_s)  # noqa: S603  # the user's own command
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            fail(f"`{self.command} {arguments[0]}` failed: {error}")


def _parse_balance(text: str) -> Decimal:
    if not (match := re.fullmatch(r"(-?\d+(\.\d+)?)( EUR)?", text.strip())):
        raise typer.BadParameter(f"the balance {text.strip()!r} is not a number such as 1250.75")
    return Decimal(match[1])
