"""The option and the text with which `bank setup` and `books migrate` confirm an upgrade."""

from collections.abc import Sequence
from typing import Annotated, Final

import typer

from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.wallet.core.display_text import escape_controls

EXIT_WAITING: Final = 3
"""The exit code of a command that waits for a confirmation, a signature or another bank."""

HubCertified = Annotated[
    bool,
    typer.Option(
        "--hub-certified",
        help="Confirm the upgrade plan, and that your payment hub is certified for this release. "
        "The previous release can then no longer use the database.",
    ),
]

CONFIRMATION_ADVICE: Final = (
    "Nothing was changed. Certify your hub against this release's sandbox. Then back up the bank "
    "with the release that it runs, stop its services on every instance, and repeat this command "
    "with --hub-certified."
)
_REJECTIONS_HEADING: Final = (
    "Your hub has not taken these rejections. One that was written without safe_refunds can belong "
    "to a settled or blocked payment, so the hub must request its status before it refunds"
)


def show_upgrade_plan(plan: UpgradePlan, as_json: bool) -> None:
    """Print the plan, to standard error if standard output is for JSON."""
    lines = ["Upgrade plan"]
    for heading, paragraphs in (
        ("Changes for your payment hub", plan.hub_changes),
        (_REJECTIONS_HEADING, plan.rejections),
        ("Needs attention", plan.follow_up),
    ):
        if paragraphs:
            lines += [f"{heading}:", *(f"  {paragraph}" for paragraph in paragraphs)]
    typer.echo("\n".join(map(escape_controls, (*lines, ""))), err=as_json)


def build_upgrade_document(plan: UpgradePlan | None) -> dict[str, Sequence[str]] | None:
    if plan is None:
        return None
    return {
        "hub_changes": plan.hub_changes,
        "rejections": plan.rejections,
        "follow_up": plan.follow_up,
    }
