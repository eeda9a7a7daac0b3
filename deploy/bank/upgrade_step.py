"""The part of `bank setup` that moves a bank of an earlier release to this one."""

from tallystick.deploy.bank.setup_context import SetupContext
from tallystick.deploy.bank.setup_run import Plan
from tallystick.deploy.bank.store_setup import Store
from tallystick.deploy.upgrade.confirmation import confirm_upgrade
from tallystick.deploy.upgrade.plan import UpgradePlan, plan_upgrade
from tallystick.server.config import ConfigError
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.upgrade_confirmation import is_confirmation_due
from tallystick.services.iso.config import load_unconfirmed_config
from tallystick.services.iso.required_switches import find_missing_switches
from tallystick.services.sql.connections import require_primary


async def plan_bank_upgrade(store: Store) -> UpgradePlan | None:
    """Return the plan, or None if the bank is new or its operator has confirmed."""
    context = store.context
    if not (store.is_ready and context.folder.gateway_config.exists()):
        return None
    gateway = load_unconfirmed_config(context.folder.gateway_config)
    if not (await store.database.write(is_confirmation_due) or find_missing_switches(gateway)):
        return None
    with require_primary():
        return await plan_upgrade(context.wallet, _open_books(store), gateway, context.bank)


def check_bank_upgrade(context: SetupContext, upgrade: UpgradePlan, plan: Plan) -> None:
    """Raise for any problem, since it could leave the set-up unfinished once the services stop."""
    if context.file.problems:
        raise ConfigError(context.file.path, context.file.problems)
    if plan.signed:
        upgrade.follow_up.append(
            "The steps under `Sign` need signatures. To collect them, run this command with "
            "--hub-certified before you stop the services. It migrates nothing while they run."
        )


async def confirm_bank_upgrade(store: Store, plan: UpgradePlan) -> None:
    await confirm_upgrade(_open_books(store), plan)


def _open_books(store: Store) -> Books:
    return Books(store.database, store.context.wallet.network.genesis, vault=store.vault)
