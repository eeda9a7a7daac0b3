"""The entry point of `bank setup`: plans, lets the operator review, applies, and waits."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from tallystick.common.errors import OperationalError, format_error
from tallystick.deploy.bank.monitoring_setup import share_rules
from tallystick.deploy.bank.restore_record import trusts_backup_tokens
from tallystick.deploy.bank.restored_folder import ISSUER_ROTATION, replace_restored_tokens
from tallystick.deploy.bank.setup_run import Plan, SetupRun, Signing, open_setup
from tallystick.deploy.bank.upgrade_step import (
    check_bank_upgrade,
    confirm_bank_upgrade,
    plan_bank_upgrade,
)
from tallystick.deploy.founding.party_folder import KeySigner, PasswordPrompt
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.wallet.errors import WalletError

SetupStatus = Literal[
    "planned", "awaiting_confirmation", "awaiting_signatures", "awaiting_recovery", "complete"
]
Review = Callable[[SetupRun, Plan, UpgradePlan | None], Sequence[KeySigner]]
"""Shows the plans, and returns further keys that may sign. It raises to decline them."""


@dataclass(frozen=True, slots=True)
class SetupRequest:
    """The options of `bank setup`."""

    timeout_s: float = 60.0
    """How long to wait for the other banks' gateways."""
    password_file: Path | None = None
    ask_password: PasswordPrompt | None = None
    is_dry_run: bool = False
    reappoints: bool = False
    uses_root_keys: bool = True
    is_hub_certified: bool = False

    def may_change(self, upgrade: UpgradePlan | None) -> bool:
        """Return whether the run goes beyond its plan. An upgrade needs its own confirmation."""
        return not self.is_dry_run and (upgrade is None or self.is_hub_certified)


class SetupResult(NamedTuple):
    """A finished run, whose connections are closed. Its context has the warnings and problems."""

    setup: SetupRun
    plan: Plan
    upgrade: UpgradePlan | None
    status: SetupStatus


class SetupIncomplete(OperationalError):
    """A set-up failed while it made its changes, and may have sent some of its transactions."""

    def __init__(self, cause: Exception) -> None:
        super().__init__(format_error(cause))
        self.cause = cause


async def reconcile_bank(
    file: Path, request: SetupRequest, report: Callable[[str], None], review: Review | None = None
) -> SetupResult:
    """Bring a bank in line with its `bank.toml`. `report` receives each completed change."""
    async with open_setup(
        file,
        request.password_file,
        report,
        request.ask_password,
        finishes_launch=not request.is_dry_run,
    ) as setup:
        await setup.counterparties.exchange(request.timeout_s, offers=False)
        upgrade = await plan_bank_upgrade(setup.store)
        if upgrade is None:
            setup.store.report_key_problem()
        else:
            await setup.counterparties.check_routes_before_upgrade()
        if request.may_change(upgrade):
            await share_rules(setup.context)
        plan = await setup.plan(reappoint=request.reappoints)
        if trusts_backup_tokens(setup.context.folder.path):
            plan.final.append(ISSUER_ROTATION)
        if upgrade is not None:
            check_bank_upgrade(setup.store, upgrade, plan)
        signers = () if review is None else review(setup, plan, upgrade)
        signing = Signing(signers, request.uses_root_keys)
        if request.is_dry_run:
            return SetupResult(setup, plan, upgrade, "planned")
        if not request.may_change(upgrade):
            return SetupResult(setup, plan, upgrade, "awaiting_confirmation")
        if upgrade is not None:
            # The migration locks the previous release out, and this one starts only after a
            # complete set-up. So the database is not migrated until every signature is at hand.
            if await setup.collect_signatures(signing):
                return SetupResult(setup, plan, upgrade, "awaiting_signatures")
            await confirm_bank_upgrade(setup.store, upgrade)
        status: SetupStatus = "awaiting_signatures"
        try:
            if await setup.apply(signing):
                await setup.counterparties.publish(request.timeout_s)
                setup.recovery_steps = await setup.store.read_steps_before_import()  # now migrated
                status = "awaiting_recovery" if setup.recovery_steps else "complete"
            await replace_restored_tokens(setup.context, report)
        except (OSError, OperationalError, WalletError) as error:
            raise SetupIncomplete(error) from error
        return SetupResult(setup, plan, upgrade, status)
