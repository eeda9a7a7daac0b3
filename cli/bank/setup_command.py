"""The command `tallystick bank setup`."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import Annotated

import typer

from tallystick.cli.change.commands import confirm_signing
from tallystick.cli.founding.options import (
    PasswordFile,
    ask_password,
    exit_on_error,
)
from tallystick.cli.operator_support.options import Json, build_command_error
from tallystick.cli.operator_support.output import FAILED, INCOMPLETE, CommandError, print_result
from tallystick.cli.operator_support.upgrade_plan import (
    CONFIRMATION_ADVICE,
    EXIT_WAITING,
    HubCertified,
    build_upgrade_document,
    show_upgrade_plan,
)
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.deploy.bank.reconciliation import (
    SetupIncomplete,
    SetupRequest,
    SetupResult,
    SetupStatus,
    reconcile_bank,
)
from tallystick.deploy.bank.setup_run import Plan, SetupRun
from tallystick.deploy.founding.party_folder import KeySigner
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.wallet.core.display_text import escape_controls

Keystores = Annotated[
    list[str] | None,
    typer.Option(
        "--keystore",
        metavar="KEY",
        help="Also sign with this root key or approver's key: a keystore, a pkcs11: URI or "
        "command:. May be repeated.",
    ),
]
RootKeys = Annotated[
    bool, typer.Option(help="Sign with your folder's root keys, if they are present.")
]


def set_up_bank(
    file: Annotated[
        Path, typer.Argument(metavar="[FILE]", help="bank.toml, or its folder.")
    ] = Path(),
    *,
    yes: Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show the plan.")] = False,
    keystores: Keystores = None,
    password_file: PasswordFile = None,
    root_keys: RootKeys = True,
    timeout: Annotated[
        float, typer.Option(min=0, help="Seconds to wait for the other banks' gateways.")
    ] = 60,
    as_json: Json = False,
    reappoint: Annotated[
        bool,
        typer.Option("--reappoint", help="Appoint people again who were removed on the ledger."),
    ] = False,
    hub_certified: HubCertified = False,
) -> None:
    """Set up your bank from bank.toml.

    Creates the accounts, keys and tokens, turns on screening and monitoring, publishes your public
    file, and applies the governor's directory. The command lists the planned changes before it
    makes them. Rerun the command after an interruption and whenever you edit bank.toml. If
    signatures are missing, the command writes setup-approval.json for `tallystick approval sign`.

    For a bank of an earlier release, the command only shows the upgrade plan until you pass
    --hub-certified. That plan can be shown while the earlier release runs.

    Exit codes: 0 if the bank is set up, 1 for an error, 3 if --hub-certified or signatures in
    setup-approval.json are still missing, or if the lists wait for a lost freeze or for missing
    keys. A screening change that awaits two reviewers, such as `instant_exempt_lists`, gives only a
    warning. A bad list file is an error, but does not stop a later run's other changes.
    """
    request = SetupRequest(
        timeout,
        password_file,
        ask_password,
        is_dry_run=dry_run,
        reappoints=reappoint,
        uses_root_keys=root_keys,
        is_hub_certified=hub_certified,
    )
    status = run_setup(file, request, keystores or (), yes=yes, as_json=as_json)
    raise typer.Exit(EXIT_WAITING if status.startswith("awaiting") else 0)


def run_setup(
    file: Path, request: SetupRequest, keystores: Sequence[str], *, yes: bool, as_json: bool
) -> SetupStatus:
    """Run a set-up at the terminal: show its plan, ask for confirmation, and print the result."""

    def report(line: str) -> None:
        typer.echo(escape_controls(line), err=as_json)

    def review(setup: SetupRun, plan: Plan, upgrade: UpgradePlan | None) -> list[KeySigner]:
        if upgrade is not None:
            show_upgrade_plan(upgrade, as_json)
        if upgrade is None or any(plan):
            _show_plan(setup, plan, as_json)
        if request.is_dry_run:
            return []
        has_changes = upgrade or plan.unsigned or plan.signed or plan.final
        if has_changes and request.may_change(upgrade) and not yes:
            for warning in (*setup.context.warnings, *setup.context.file.problems):
                report(f"warning: {warning}")
            confirm_signing()
        return [
            WalletOptions(Path(), "", key, request.password_file).load_signer() for key in keystores
        ]

    with exit_on_error():
        try:
            result = asyncio.run(reconcile_bank(file, request, report, review))
        except SetupIncomplete as incomplete:
            raise build_command_error(INCOMPLETE, incomplete.cause) from None
    _show_result(result, as_json)
    return result.status


def _show_plan(setup: SetupRun, plan: Plan, as_json: bool) -> None:
    lines = []
    for heading, descriptions in (
        ("Prepare", plan.unsigned),
        ("Sign", plan.signed),
        ("Finish", plan.final),
    ):
        if descriptions:
            lines += [f"{heading}:", *(f"  {description}" for description in descriptions)]
    if not lines and (setup.context.file.problems or setup.recovery_steps):
        return
    title = f"Plan for {setup.context.display_name}" if lines else "Nothing needs to change."
    typer.echo("\n".join(map(escape_controls, (title, *lines, ""))), err=as_json)


def _show_result(result: SetupResult, as_json: bool) -> None:
    setup, plan, upgrade, status = result
    context = setup.context
    folder, approval_file = context.folder.path, context.folder.approval_file
    public_file = str(setup.own_file.public_path)
    is_unsigned = status == "awaiting_signatures"
    lines = [f"warning: {warning}" for warning in context.warnings]
    if status == "planned":
        lines.append("Nothing was changed.")
    elif status == "awaiting_confirmation":
        lines.append(CONFIRMATION_ADVICE)
    elif is_unsigned:
        lines += [
            f"{approval_file} must be signed by {setup.approval.describe_missing()}.",
            "Each runs this on any machine that has network.json and genesis.json:",
            f"  tallystick approval sign {approval_file.name} --network FOLDER --keystore KEY",
            "Then put the file back, and repeat this command unless it is waiting.",
        ]
    elif status == "awaiting_recovery":
        lines.append("The set-up is not finished, and no payment is clear.")
    elif context.file.problems:
        lines.append("Everything in the plan was done, but these problems remain.")
    elif context.settings.has_gateway:
        lines.append(f"{context.display_name} is set up. Its public file is {public_file}.")
    else:
        lines.append(f"{context.display_name} is set up as an issuer without a gateway.")
    if setup.recovery_steps:
        lines.append(f"First {setup.recovery_steps}. Then repeat this command to import the lists.")
    if status in ("complete", "awaiting_recovery") and upgrade is not None:
        lines.append("The upgrade is confirmed. Start the bank's services with this release.")
    elif status == "complete" and plan.signed:
        lines += [
            "Daily work needs no root key, so keep those offline. Each person's token is in tokens/.",
            f"Next: tallystick bank run {quote(str(folder))}",
        ]
    document = {
        "status": status,
        "plan": [*plan.unsigned, *plan.signed, *plan.final],
        "upgrade": build_upgrade_document(upgrade),
        "warnings": context.warnings,
        "recovery_steps": setup.recovery_steps or None,
        "accounts": setup.accounts,
        "public_file": public_file,
        "approval_file": str(approval_file) if is_unsigned else None,
        "missing_signatures": setup.approval.count_missing() if is_unsigned else None,
    }
    text_lines = (escape_controls(part) for line in lines for part in line.split("\n"))
    if context.file.problems:
        typer.echo("\n".join(text_lines), err=as_json)
        is_unchanged = status in ("planned", "awaiting_confirmation")
        raise CommandError(FAILED if is_unchanged else INCOMPLETE, *context.file.problems)
    print_result(as_json, document, *text_lines)
