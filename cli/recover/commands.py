"""The `tallystick recover` commands: freeze, plan and apply.

Each command imports its implementation lazily to keep startup fast.
"""

import sys
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.options import Config, Json, load_node_settings
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.node.maintenance.disaster.files import (
    build_plan_from_files,
    check_output_is_not_an_input,
    plan_to_json,
    read_plan,
    write_plan,
)
from tallystick.node.maintenance.disaster.plan import build_plan, describe_plan
from tallystick.node.preflight import load_genesis

recover_app = top_level_group("recover")

FREEZE_WARNING = (
    "Freezing cannot be undone: this validator will not vote again until a quorum of validators "
    "has joined the recovery."
)


@recover_app.command("freeze")
def freeze(
    config: Config,
    out: Annotated[Path, typer.Option("--out", help="Write the signed report to this file.")],
    generation: Annotated[
        int | None,
        typer.Option(
            "--generation", help="The number of this recovery. By default, the next unused one."
        ),
    ] = None,
    never_voted: Annotated[
        bool,
        typer.Option(
            "--never-voted",
            help="Report with a blank double-sign guard, because this validator is new and its "
            "key has never voted on any machine.",
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    as_json: Json = False,
) -> None:
    """Permanently stop this validator from voting in the views that precede the recovery (the
    current generation). The command writes a signed report for the other operators. Run this
    command on a stopped validator that still has its disk.
    """
    from tallystick.deploy.validator.recovery import freeze_node

    settings = load_node_settings(config)
    if not yes:
        if not sys.stdin.isatty():
            fail(f"{FREEZE_WARNING} Pass --yes to confirm")
        typer.confirm(f"{FREEZE_WARNING} Freeze {settings.name}?", abort=True, err=True)
    report = freeze_node(settings, out, generation, never_voted)
    height = 0 if report.final is None else report.final.height
    print_result(
        as_json,
        {"report": str(out), "generation": report.generation, "final_height": height},
        f"{settings.name} is frozen for generation {report.generation}. Its last final block is "
        f"{height:,}.",
        f"Send {out} to the operator who runs `tallystick recover plan`.",
    )


@recover_app.command("plan")
def plan(
    report_files: Annotated[
        list[Path], typer.Argument(metavar="REPORT...", help="The survivors' reports.")
    ],
    genesis: Annotated[Path, typer.Option("--genesis", help="The network's genesis file.")],
    out: Annotated[Path, typer.Option("--out", help="Write the plan to this file.")],
    as_json: Json = False,
) -> None:
    """Verify the surviving validators' reports, show the block from which the network will resume,
    and write the recovery plan. No keys are needed. The command fails if a final payment could be
    lost.
    """
    from tallystick.node.maintenance.ledger_source import read_genesis

    check_output_is_not_an_input(out, [*report_files, genesis])
    recovery_plan = build_plan_from_files(read_genesis(genesis), report_files)
    write_plan(out, recovery_plan)
    print_result(
        as_json,
        {"plan": str(out), **plan_to_json(recovery_plan)},
        *describe_plan(recovery_plan),
        f"Send {out} to every validator's operator, who runs `tallystick recover apply`.",
    )


@recover_app.command("apply")
def apply(
    plan_file: Annotated[Path, typer.Argument(metavar="PLAN", help="The recovery plan.")],
    config: Config,
    as_json: Json = False,
) -> None:
    """Verify the recovery plan and prepare the validator to resume from the block that the plan
    specifies. Run this command on every validator while it is stopped. A validator without a ledger
    first downloads one from the surviving validators, which must be running.
    """
    from tallystick.deploy.validator.recovery import apply_recovery_plan

    settings = load_node_settings(config)
    recovery_plan = build_plan(load_genesis(settings), read_plan(plan_file))
    with ProgressDisplay(as_json) as display:
        result = apply_recovery_plan(settings, recovery_plan, display)
    if result.was_running:
        outcome = f"{settings.name} already takes part in this generation. Nothing was changed."
    elif result.is_revived:
        outcome = (
            f"{settings.name} is revived with a new signing history. Start it here, and keep its "
            "previous machine switched off."
        )
    else:
        outcome = f"{settings.name} is ready. Start it."
    document = {
        **plan_to_json(recovery_plan),
        "revived": result.is_revived,
        "changed": not result.was_running,
        "ledger_height": result.height,
    }
    print_result(as_json, document, *describe_plan(recovery_plan), outcome)
