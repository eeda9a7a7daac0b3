"""`books migrate`, including the move of the keys for a bank that has no `bank.toml`."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from tallystick.common.atomic_files import check_writable
from tallystick.deploy.bank.database_move import write_url
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.deploy.upgrade.standalone import migrate_standalone_bank
from tallystick.services.books.backup.key_move import plan_key_move
from tallystick.services.personal_data.key_location import key_database_url
from tallystick.services.runtime.books_config import load_config


async def migrate_and_move_keys(
    config: Path,
    gateway_file: Path | None,
    keys_to: str,
    show: Callable[[UpgradePlan], None],
    *,
    hub_certified: bool,
) -> UpgradePlan | None:
    """Like `migrate_standalone_bank`, but first test the key database. Once the migration is done,
    move the keys to the URL `keys_to`, if it is not empty.
    """
    settings = load_config(config)
    old_url = key_database_url(settings)
    new_url = keys_to or old_url
    move = await asyncio.to_thread(
        plan_key_move, settings.database, old_url, new_url, config.parent
    )
    if new_url != old_url:
        check_writable(config)
        if move is None:  # the bank is new, or an interrupted move lacks only this step
            write_url(config, "people_keys", new_url)
    plan = await migrate_standalone_bank(config, gateway_file, show, hub_certified=hub_certified)
    if move is not None and (plan is None or hub_certified):
        await move.run()
        write_url(config, "people_keys", new_url)
    return plan
