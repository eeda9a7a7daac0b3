"""Prints the progress and outcomes of protocol upgrades, for any number of levels.

`commands` defines the options, and `wallet.governance` builds and sends the upgrades.
"""

from collections.abc import Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Any, Final

import typer

from tallystick.cli.level.outdated_clients import warn_of_outdated_clients
from tallystick.cli.wallet_support.approval_option import report_approval_file
from tallystick.cli.wallet_support.outcome_output import (
    build_outcome_document,
    exit_code_for_outcome,
    show_outcome,
)
from tallystick.cli.wallet_support.output import (
    EXIT_OK,
    EXIT_REJECTED,
    exit_with_error,
    show_json,
    show_pairs,
)
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.cli.wallet_support.submission import Sender
from tallystick.common.atomic_files import write_output
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approvals import Approval
from tallystick.wallet.core.display_text import format_timestamp
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.upgrade_readiness import (
    REPLACE_SEED_COMMAND,
    Readiness,
    ReadyAnswer,
)
from tallystick.wallet.errors import WalletError
from tallystick.wallet.governance.approval_files import encode_approvals, get_target_level
from tallystick.wallet.governance.protocol_upgrade import (
    ValidatorsNotReady,
    build_upgrade_approvals,
    collect_latest_readiness,
    find_approvable_level,
)
from tallystick.wallet.governance.upgrade_series import (
    UpgradeSeries,
    plan_approved_upgrades,
    plan_latest_upgrades,
)
from tallystick.wallet.governance.upgrade_submission import submit_upgrade
from tallystick.wallet.procedures.limit_rules import render_avoidable_rules_fix

CONTROLS_LEVEL: Final = 4
"""The protocol level whose limit rows can replace the rules that a plain transfer avoids."""
SEEDS_LEVEL: Final = 7
"""The protocol level that makes the seeds in the genesis file replaceable."""


async def send_upgrade(
    wallet: Wallet,
    level: int,
    signatures: Sequence[ReadyAnswer],
    id_: str,
    timeout_s: float | None,
) -> Outcome:
    """Send the upgrade to `level`, print the next steps if it settles, and return its outcome."""
    outcome = await submit_upgrade(wallet, level, signatures, id_, timeout_s, _warn)
    if outcome:
        await report_next_steps(wallet, level)
    return outcome


async def report_next_steps(wallet: Wallet, level: int) -> None:
    """Print to stderr what remains to be done after the upgrade to `level` has settled."""
    if level == CONTROLS_LEVEL:
        await _report_avoidable_rules(wallet)
    elif level == SEEDS_LEVEL:
        typer.echo(
            "Each bank must now replace its root account's seed, which is in the genesis file. "
            "Until then, other banks can work out that account's balances and daily totals. Ask "
            f"each bank to run: {REPLACE_SEED_COMMAND.format(bank='BANK')}",
            err=True,
        )


async def _report_avoidable_rules(wallet: Wallet) -> None:
    """Print the change file that closes the gaps of older rules, if there are any."""
    try:
        text = await render_avoidable_rules_fix(wallet)
    except WalletError:  # The upgrade has settled, so this must not fail the command.
        text = "Run `tallystick controls gaps` to list the rules that a plain transfer avoids.\n"
    typer.echo(text, nl=False, err=True)


async def upgrade_to_latest(
    wallet: Wallet, signatures: Sequence[ReadyAnswer], sender: Sender
) -> int:
    """Upgrade the network one protocol level at a time until it reaches the latest level. Print
    each outcome and return the exit code.

    Stops at the first upgrade that does not settle. With `--approvals`, sends nothing.
    """
    series = await plan_latest_upgrades(wallet, signatures, sender.id, sender.timeout_s, _warn)
    current_level, latest_level = series.current_level, series.target_level
    if current_level < latest_level:
        await warn_of_outdated_clients(wallet, latest_level)
    if current_level < latest_level and sender.wallet_options.approvals is not None:
        target = find_approvable_level(current_level, latest_level, signatures)
        next_step = "; run this command again after it has settled" if target < latest_level else ""
        message = f"preparing the upgrade to level {target} of {latest_level}{next_step}"
        typer.echo(message, err=True)
        upgrade_count = target - current_level
        if upgrade_count > 1:
            levels = (await collect_latest_readiness(wallet, signatures))[:upgrade_count]
            await _write_upgrade_approvals(wallet, levels, sender, sender.wallet_options.approvals)
            return EXIT_OK

    if current_level == latest_level and not sender.json:
        typer.echo(f"the network is already at the latest protocol level ({latest_level})")
    exit_code = await _send_and_report(wallet, series, sender.json)
    if current_level < latest_level and not sender.json:
        typer.echo(f"the network is now at the latest protocol level ({latest_level})")
    return exit_code


async def send_approved_upgrades(
    wallet: Wallet, upgrades: Sequence[Approval], timeout_s: float | None, json: bool
) -> int:
    """Send the upgrades of an approval file, except those that the network has already performed.
    Print each outcome and return the exit code.
    """
    series = await plan_approved_upgrades(wallet, upgrades, timeout_s)
    if series.current_level < series.target_level:
        await warn_of_outdated_clients(wallet, series.target_level)
    exit_code = await _send_and_report(wallet, series, json)
    if not json:
        typer.echo(
            f"the network is at protocol level {max(series.current_level, series.target_level)}"
        )
    return exit_code


def show_upgrades(series: Sequence[Approval], json: bool) -> None:
    """Print the levels in an approval file, its deadline and its signers."""
    first_approval = series[0]
    levels = [get_target_level(approval) for approval in series]
    until_ms = min(approval.transaction.valid_until_ms for approval in series)
    signers = [key.hex() for key, _ in first_approval.signatures]
    if json:
        show_json(
            {
                "levels": levels,
                "valid_until_ms": until_ms,
                "threshold": first_approval.threshold,
                "keys": [key.hex() for key in first_approval.keys],
                "signed_by": signers,
                "missing": first_approval.missing,
            }
        )
        return
    show_pairs(
        {
            "upgrade": f"protocol level {levels[0] - 1} to {levels[-1]}; this cannot be undone",
            "valid until": format_timestamp(until_ms),
            "signatures": f"{len(signers)} of {first_approval.threshold}",
            "signed by": ", ".join(signers),
        }
    )


def _warn(message: str) -> None:
    typer.secho(f"warning: {message}", fg="yellow", err=True)


async def _send_and_report(wallet: Wallet, series: UpgradeSeries, json: bool) -> int:
    """Send the upgrades, print their outcomes and return the exit code.

    Without `json`, exits at the first upgrade that does not settle.
    """
    upgrades: list[dict[str, Any]] = []
    report = {"level": series.current_level, "latest": series.target_level, "upgrades": upgrades}
    exit_code = EXIT_OK
    try:
        async with aclosing(series.send()) as outcomes:
            async for level, outcome in outcomes:
                if outcome:
                    await report_next_steps(wallet, level)
                    report["level"] = level
                exit_code = exit_code_for_outcome(outcome)
                upgrades.append({"level": level} | build_outcome_document(outcome, wallet.terms))
                if not json:
                    typer.echo(f"upgrade to level {level}: ", nl=False)
                    show_outcome(outcome, wallet.terms, json=False)
    except WalletError as error:
        is_not_ready = isinstance(error, ValidatorsNotReady)
        exit_with_error(error, json, EXIT_REJECTED if is_not_ready else None, report)
    SENT_RECORD.finish(exit_code)
    if json:
        show_json(report)
    return exit_code


async def _write_upgrade_approvals(
    wallet: Wallet, levels: Sequence[Readiness], sender: Sender, file: Path
) -> None:
    try:
        upgrades = await build_upgrade_approvals(wallet, levels, sender.id)
    except ValidatorsNotReady as error:
        exit_with_error(error, sender.json, EXIT_REJECTED)
    write_output(file, encode_approvals(upgrades), private=True, replace=False)
    report_approval_file(file, upgrades[0], sender.json)
