"""The entry point of `bank setup`: plans, lets the operator review, applies, and waits."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from tallystick.common.errors import OperationalError, format_error
from tallystick.deploy.bank.monitoring_setup import share_rules
from tallystick.deploy.bank.setup_run import Plan, SetupRun, Signing, open_setup
from tallystick.deploy.founding.party_folder import KeySigner, PasswordPrompt
from tallystick.wallet.errors import WalletError

SetupStatus = Literal["planned", "awaiting_signatures", "awaiting_banks", "complete"]
Review = Callable[[SetupRun, Plan], Sequence[KeySigner]]
"""Shows a plan, and returns further keys that may sign it. It raises to decline the plan."""


@dataclass(frozen=True, slots=True)
class SetupRequest:
    """The options of `bank setup`."""

    timeout_s: float
    """How long to wait for the other banks' files."""
    password_file: Path | None = None
    ask_password: PasswordPrompt | None = None
    is_dry_run: bool = False
    reappoints: bool = False
    uses_root_keys: bool = True


class SetupResult(NamedTuple):
    """A finished run, whose connections are closed. Its context has the warnings and problems."""

    setup: SetupRun
    plan: Plan
    status: SetupStatus
    missing_banks: list[str]


class SetupIncomplete(OperationalError):
    """A set-up failed while it made its changes, and may have sent some of its transactions."""

    def __init__(self, cause: Exception) -> None:
        super().__init__(format_error(cause))
        self.cause = cause


async def reconcile_bank(
    file: Path, request: SetupRequest, report: Callable[[str], None], review: Review | None = None
) -> SetupResult:
    """Bring a bank in line with its `bank.toml`. `report` receives each completed change."""
    async with open_setup(file, request.password_file, report, request.ask_password) as setup:
        if not request.is_dry_run:
            await share_rules(setup.context)
        plan = await setup.plan(reappoint=request.reappoints)
        signers = () if review is None else review(setup, plan)
        if request.is_dry_run:
            return SetupResult(setup, plan, "planned", plan.missing_banks)
        try:
            if not await setup.apply(Signing(signers, request.uses_root_keys)):
                return SetupResult(setup, plan, "awaiting_signatures", plan.missing_banks)
            missing = await setup.wait_for_banks(plan.missing_banks, request.timeout_s)
        except (OSError, OperationalError, WalletError) as error:
            raise SetupIncomplete(error) from error
        return SetupResult(setup, plan, "awaiting_banks" if missing else "complete", missing)
