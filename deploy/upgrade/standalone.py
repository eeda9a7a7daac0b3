"""The upgrade of a bank whose settings are handwritten, because it has no `bank.toml`."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.deploy.upgrade.confirmation import confirm_upgrade
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.deploy.upgrade.plan import plan_upgrade
from tallystick.deploy.upgrade.screening_gaps import describe_screening_gaps
from tallystick.deploy.upgrade.text_files import check_text_files
from tallystick.network.wire.ids import ParticipantId
from tallystick.server.config import ConfigError
from tallystick.services.books.app.migration import migrate_databases
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.upgrade_confirmation import (
    is_confirmation_due,
    require_confirmation,
)
from tallystick.services.iso.config import IsoConfig, find_delivery_errors, load_unconfirmed_config
from tallystick.services.iso.delivery.local_identity import LocalGateway
from tallystick.services.iso.identity import resolve_identity
from tallystick.services.iso.ledger_access import open_wallet
from tallystick.services.iso.required_switches import find_missing_switches
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books_reader
from tallystick.services.sql.connections import require_primary
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tallystick.wallet.errors import WalletError


async def migrate_standalone_bank(
    config: Path,
    gateway_file: Path | None,
    show: Callable[[UpgradePlan], None],
    *,
    hub_certified: bool,
) -> UpgradePlan | None:
    """Migrate the databases of the books.toml `config`, unless a confirmation stays due.

    If one is due, show its plan first and return it. Raises `OperationalError`, before any change,
    for whatever would keep the gateway from starting.
    """
    check_text_files(filter(None, (config, gateway_file)))
    settings = load_config(config)
    books = open_books_reader(settings, config)
    try:
        if gateway_file is None:
            await books.database.write(require_confirmation)
        elif await books.database.write(is_confirmation_due):
            gateway = _load_gateway(gateway_file, config)
            with closing(open_vault(settings, config)) as books.vault, require_primary():
                async with open_wallet(gateway, settings) as wallet:
                    await _require_level(wallet)
                    plan = await _build_plan(wallet, books, gateway)
                show(plan)
                _require_settings(gateway, gateway_file)
                if hub_certified:
                    await confirm_upgrade(books, plan)
                return plan
    finally:
        await books.database.close()
    await migrate_databases(settings, config)
    return None


def _require_settings(gateway: IsoConfig, file: Path) -> None:
    problems = find_delivery_errors(gateway)
    if missing := find_missing_switches(gateway):
        lines = ", ".join(f"`{name} = true`" for name in missing)
        problems.append(
            f"once your hub is certified, set {lines} above the first table, and try again"
        )
    if problems:
        raise ConfigError(file, problems)


def _load_gateway(file: Path, books_config: Path) -> IsoConfig:
    gateway = load_unconfirmed_config(file)
    if gateway.books.resolve() != books_config.resolve():
        raise ConfigError(file, [f"books: names {gateway.books}, but --config is {books_config}"])
    return gateway


async def _require_level(wallet: Wallet) -> None:
    try:
        level = (await wallet.level()).level
    except WalletError as error:
        raise OperationalError(f"cannot read the network's protocol level: {error}") from None
    if level < REQUIRED_LEVEL:
        raise OperationalError(describe_required_upgrade(level))


async def _build_plan(wallet: Wallet, books: Books, gateway: IsoConfig) -> UpgradePlan:
    account = wallet.account if gateway.account else None
    bank = ParticipantId((await resolve_identity(wallet, account, None)).bank)
    plan = await plan_upgrade(wallet, books, gateway, bank)
    plan.follow_up.extend(await books.database.read(describe_screening_gaps, bank))
    try:
        LocalGateway(gateway.card, gateway.card_keys)
    except OperationalError as error:
        plan.follow_up.append(f"After the migration, the gateway will not start: {error}.")
    return plan
