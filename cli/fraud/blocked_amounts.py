"""Formats the amounts that hits have blocked, with the commands that release or seize them."""

from tallystick.network.wire.money import format_amount
from tallystick.services.compliance.cases.blocked_amount_queries import BlockedAmount


def format_next_steps(blocked: BlockedAmount) -> list[str]:
    if blocked.step == "wait":
        return ["This amount cannot be seized now. Its case says why."]
    commands = _build_next_step_commands(blocked)
    if blocked.hit:
        return [
            commands.get(
                blocked.step, "Clear or confirm the hit in its case, or with `tallystick hits`."
            )
        ]
    return [
        "No case has this hit, for example after a restore. Review the payee, then run one of:",
        *commands.values(),
    ]


def _build_next_step_commands(blocked: BlockedAmount) -> dict[str, str]:
    """Return the commands that release and seize a blocked amount."""
    restriction = blocked.restriction
    account = blocked.account.hex()
    asset = blocked.asset
    amount = format_amount(blocked.amount_minor, asset.exponent)
    reference_option = f"--reference {restriction.reference.hex()}"
    return {
        "release": f"tallystick controls lift {account} --only block {reference_option}",
        "seize": f"tallystick controls seize {account} {amount} {asset.code} {reference_option} "
        "--to BLOCKED_ACCOUNT --cosigner REVIEWER --approvals seizure.json",
    }


def blocked_amount_to_json(blocked: BlockedAmount) -> dict[str, str]:
    restriction, asset = blocked.restriction, blocked.asset
    return {
        "step": blocked.step,
        "amount": format_amount(blocked.amount_minor, asset.exponent),
        "asset": asset.code,
        "account": blocked.account.hex(),
        "reference": restriction.reference.hex(),
        "command": _build_next_step_commands(blocked).get(blocked.step, ""),
    }
