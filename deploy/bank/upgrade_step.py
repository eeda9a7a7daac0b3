"""The part of `bank setup` that moves a bank of an earlier release to this one."""

from tallystick.common.path_checks import find_paths, path_exists
from tallystick.deploy.bank.services import list_services
from tallystick.deploy.bank.setup_run import Plan
from tallystick.deploy.bank.store_setup import Store
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.deploy.upgrade.text_files import check_text_files
from tallystick.server.config import ConfigError
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.upgrade_confirmation import (
    is_confirmation_due,
)
from tallystick.services.iso.config import load_unconfirmed_config
from tallystick.services.iso.required_switches import find_missing_switches
from tallystick.services.sql.connections import require_primary


async def plan_bank_upgrade(store: Store) -> UpgradePlan | None:
    """Return the plan, or None if the bank is new or its operator has confirmed."""
    context = store.context
    if not path_exists(context.folder.gateway_config):
        return None
    check_text_files([context.file.path, *find_paths(context.folder.path, "*/*.toml")])
    gateway = load_unconfirmed_config(context.folder.gateway_config)
    is_due = store.is_ready and await store.database.write(is_confirmation_due)
    if not is_due and not find_missing_switches(gateway):
        return None
    from tallystick.deploy.upgrade import plan  # imports much of the gateway

    if not store.is_ready:
        return plan.plan_upgrade_without_database(gateway)
    with require_primary():
        return await plan.plan_upgrade(context.wallet, _open_books(store), gateway, context.bank)


def check_bank_upgrade(store: Store, upgrade: UpgradePlan, plan: Plan) -> None:
    """Raise for any problem, since it could leave the set-up unfinished once the services stop."""
    context = store.context
    if context.file.problems:
        raise ConfigError(context.file.path, context.file.problems)
    list_services(context.folder.path)  # loads the settings of each, as `bank run` will
    if store.key_problem:
        upgrade.follow_up.append(
            f"Required before the confirmation: {store.key_problem}. Earlier releases refuse "
            "`people_keys` in bank.toml, so add a new one only once the services have stopped."
        )
    if plan.signed:
        upgrade.follow_up.append(
            "The steps under `Sign` need signatures. To collect them, run this command with "
            "--hub-certified before you stop the services. It migrates nothing while they run."
        )


async def confirm_bank_upgrade(store: Store, plan: UpgradePlan) -> None:
    from tallystick.deploy.upgrade.confirmation import confirm_upgrade  # imports the whole gateway

    store.report_key_problem()
    store.context.file.raise_problems()
    await confirm_upgrade(_open_books(store), plan)


def _open_books(store: Store) -> Books:
    return Books(store.database, store.context.wallet.network.genesis, vault=store.vault)
