"""The part of `bank setup` that starts the screening log, names its signers and pins it.

It runs last, when the ledger has the reviewers of `bank.toml`, which takes the root keys.
"""

from collections.abc import Sequence
from functools import partial
from os import urandom
from typing import Final

from msgspec.structs import replace
from sqlalchemy import Connection, delete

from tallystick.deploy.bank.setup_context import Change, SetupContext, write_file
from tallystick.deploy.bank.store_setup import Store
from tallystick.deploy.settings_edits import apply_edits, read_text_and_values
from tallystick.services.compliance.screening import releases, signed_log
from tallystick.services.compliance.screening.hits import iter_cleared_pages, load_hits
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.compliance.screening.policy import (
    Acceptance,
    Appointment,
    Exemption,
    Policy,
    Settings,
    Start,
    get_subject,
)
from tallystick.services.database.migration_runner import check_migration_allowed
from tallystick.services.database.tables.screening import LOG, PROPOSALS
from tallystick.services.fraud.config import FraudConfig, load_config
from tallystick.services.fraud.screening.list_removals import (
    collect_marks,
    describe_proposals,
    read_entries,
)
from tallystick.services.personal_data.vault import Vault

_FIRST_CONFIG: Final = FraudConfig(require_payer_name=True, require_payee_name=True)


async def plan_signed_screening(store: Store) -> list[Change]:
    """Plan what brings the screening log in line with `bank.toml` and `fraud.toml`."""
    context, path = store.context, store.context.folder.fraud_config
    policy = await store.read(signed_log.read_policy, Policy())
    settings, reviewers, pin = _read_targets(context)
    description = ""
    if await store.read(partial(_is_lost, pin=pin, reviewers=reviewers), bool(pin)):
        description = (
            "Replace the screening log, which is lost, outdated or altered. This reopens every "
            "cleared hit, and no payment is clear until two reviewers accept the new log."
        )
    elif not policy.is_enforced:
        description = "Require two reviewers' signatures to clear a hit or to weaken screening."
    elif policy.reviewers != reviewers:
        description = f"Let these reviewers sign screening decisions: {', '.join(reviewers)}."
    elif settings != policy.settings:
        description = "Record the stricter screening settings."
        if policy.needs_signatures(settings):
            description = f"Ask two reviewers to sign: {policy.build_statement(settings)}"
    exemption = Exemption(sorted(set(context.settings.screening.instant_exempt_lists)))
    if exemption.lists != list(policy.exempt_lists):
        step = "Screen instant payments against more lists."
        if policy.needs_signatures(exemption):
            names = ", ".join(exemption.lists)
            step = f"Ask two reviewers to exempt instant payments from these lists: {names}."
        description = f"{description} {step}".strip()

    async def apply() -> None:
        if not policy.length:
            await check_migration_allowed(store.database, store.config.migrate_at_start)
            await store.prepare()
        new_pin = await store.database.write_durably(
            update_log, store.vault, context.bank, *_read_targets(context), exemption.lists
        )
        if new_pin != pin:
            text, values = read_text_and_values(path)
            pins = values.get("screening_log", {}) | {str(context.bank): new_pin}
            write_file(path, apply_edits(text, {"screening_log": pins}).encode())
            if pin:
                context.warn("Restart the services, so that they use their changed settings.")
        for warning in await store.database.read(describe_proposals, context.bank):
            context.warn(warning)

    return [Change(description, apply)]


def update_log(
    connection: Connection,
    vault: Vault,
    bank: int,
    settings: Settings,
    reviewers: dict[str, bytes],
    pin: str,
    exempt_lists: Sequence[str] = (),
) -> str:
    """Make or propose the missing changes, and return the entry to pin."""
    policy = signed_log.lock_policy(connection, bank)
    is_lost = _is_lost(connection, bank, pin, reviewers)
    if is_lost or not policy.is_enforced:
        lists = {
            version.name: sorted(collect_marks(read_entries(connection, version)))
            for version in list_versions(connection, bank)
        }
        pages = iter_cleared_pages(connection, bank)
        hits = (hit for page in pages for hit in load_hits(connection, vault, bank, page))
        clearances = map(releases.build_clearance, hits)
        payments = releases.load_payment_releases(connection, bank)
        decisions = {item.sentence: item.content_hash for item in (*clearances, *payments)}
        first_settings = replace(settings, removal_allowance=0)
        start = Start(reviewers, first_settings, lists, decisions, urandom(16))
        if is_lost:
            for table in (LOG, PROPOSALS):
                connection.execute(delete(table).filter_by(bank=bank))
            start = replace(start, releases={}, replaces=pin or "unknown")
        signed_log.append_entry(connection, bank, start)
    elif policy.reviewers != reviewers:
        signed_log.request_change(connection, bank, Appointment(reviewers, urandom(16)))
    policy = signed_log.read_policy(connection, bank)
    if policy.needs_acceptance:
        signed_log.request_change(connection, bank, Acceptance())
        return pin
    exemption, signed_exemption = Exemption(list(exempt_lists)), Exemption([*policy.exempt_lists])
    for target, current in (exemption, signed_exemption), (settings, policy.settings):
        if target == current:
            signed_log.withdraw_proposal(connection, bank, get_subject(target))
        else:
            signed_log.request_change(connection, bank, target)
    return next(reversed(signed_log.read_policy(connection, bank).pins), "")


def _is_lost(connection: Connection, bank: int, pin: str, reviewers: dict[str, bytes]) -> bool:
    policy = signed_log.read_policy(connection, bank)
    read = signed_log.build_entry_reader(connection, bank)
    if pin and policy.replaces == pin:
        return policy.has_other_signer(read, reviewers.values())
    return bool(policy.find_trust_error(read, pin, reviewers.values()))


def _read_targets(context: SetupContext) -> tuple[Settings, dict[str, bytes], str]:
    """Return the configured settings, reviewers and pin."""
    bank, path = context.settings, context.folder.fraud_config
    config = load_config(path) if path.exists() else _FIRST_CONFIG
    names = config.require_payer_name, config.require_payee_name
    allowance = bank.screening.removal_allowance
    settings = Settings(True, config.screening_threshold, *names, allowance)
    reviewers = {name: bytes.fromhex(key) for name, key in bank.reviewers.items()}
    return settings, reviewers, config.screening_log.get(str(context.bank), "")
