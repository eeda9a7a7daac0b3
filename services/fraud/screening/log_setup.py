"""Starts a bank's signed screening log, names its reviewers, and replaces it if it is lost."""

from collections.abc import Sequence
from os import urandom

from msgspec.structs import replace
from sqlalchemy import Connection

from tallystick.services.compliance.screening import releases, signed_log
from tallystick.services.compliance.screening.hits import (
    discard_first_approvals,
    iter_cleared_pages,
    load_hits,
)
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.compliance.screening.policy import (
    Acceptance,
    Appointment,
    Exemption,
    Settings,
    Start,
    get_subject,
)
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.screening.list_removals import collect_marks, read_entries
from tallystick.services.personal_data.vault import Vault


def build_log_settings(config: FraudConfig, removal_allowance: int) -> Settings:
    """Return the settings that the log must record for this fraud.toml."""
    names = config.require_payer_name, config.require_payee_name
    return Settings(True, config.screening_threshold, *names, removal_allowance)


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
    if is_log_lost(connection, bank, pin, reviewers):
        start = _build_start(connection, bank, settings, reviewers)
        signed_log.delete_log(connection, bank)
        signed_log.append_entry(connection, bank, replace(start, replaces=pin or "unknown"))
    elif not policy.is_started:
        start = _build_start(connection, bank, settings, reviewers)
        adopted = _adopt_decisions(connection, vault, bank)
        signed_log.append_entry(connection, bank, replace(start, releases=adopted))
    elif policy.reviewers != reviewers:
        signed_log.request_change(connection, bank, Appointment(reviewers, urandom(16)))
    policy = signed_log.read_policy(connection, bank)
    if policy.needs_acceptance:
        signed_log.request_change(connection, bank, Acceptance())
        return pin
    exemption = Exemption(list(exempt_lists), states_scope=True)
    signed_exemption = Exemption(list(policy.exempt_lists), states_scope=True)
    for target, current in (exemption, signed_exemption), (settings, policy.settings):
        if target == current:
            signed_log.withdraw_proposal(connection, bank, get_subject(target))
        else:
            signed_log.request_change(connection, bank, target)
    return next(reversed(signed_log.read_policy(connection, bank).pins), "")


def is_log_lost(connection: Connection, bank: int, pin: str, reviewers: dict[str, bytes]) -> bool:
    """Return whether the log is invalid, lacks the pinned entry or has a foreign signer."""
    policy = signed_log.read_policy(connection, bank)
    read = signed_log.build_entry_reader(connection, bank)
    if pin and policy.replaces == pin:
        return policy.has_other_signer(read, reviewers.values())
    return bool(policy.find_trust_error(read, pin, reviewers.values()))


def _build_start(
    connection: Connection, bank: int, settings: Settings, reviewers: dict[str, bytes]
) -> Start:
    lists = {
        version.name: sorted(collect_marks(read_entries(connection, version)))
        for version in list_versions(connection, bank)
    }
    return Start(reviewers, replace(settings, removal_allowance=0), lists, {}, urandom(16))


def _adopt_decisions(connection: Connection, vault: Vault, bank: int) -> dict[str, bytes]:
    """Return the unsigned clearances that releases up to 0.6.0 stored.

    An unsigned first approval is discarded, because both officers must sign. So are unsigned
    returns and waivers.
    """
    discard_first_approvals(connection, bank)
    pages = iter_cleared_pages(connection, bank)
    hits = (hit for page in pages for hit in load_hits(connection, vault, bank, page))
    clearances = map(releases.build_clearance, hits)
    return {item.sentence: item.content_hash for item in clearances}
