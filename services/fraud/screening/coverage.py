"""Finds the payments of a bank that the ledger's rules do not stop on a sanctions hit."""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

from tallystick.contracts.aml.measures.assessments import SCREENING
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.database.queries.active_limits import list_asset_codes
from tallystick.services.database.queries.limit_rows import (
    get_bank_role_holders,
    list_active_limit_sets,
)
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.visibility import Viewer

TIERS: Final = range(4)


class Coverage(NamedTuple):
    """How the ledger enforces one bank's screening. The lists name assets, with their tiers."""

    attester: bytes | None
    without_rule: list[str]
    """No rule makes a node ask for a result and reject a hit."""
    fail_open: list[str]
    """A hit is rejected, but a payment without a result settles."""

    def describe_gaps(self) -> list[str]:
        """Return one sentence for each way in which a listed party can be paid."""
        gaps = []
        if self.without_rule:
            gaps.append(
                f"Nothing stops a payment with a hit in {', '.join(self.without_rule)}: "
                "no screening rule rejects it."
            )
        if self.fail_open:
            gaps.append(
                f"A payment that could not be screened settles in {', '.join(self.fail_open)}."
            )
        if self.attester is None:
            gaps.append("The bank has no attester, so its own results do not reach the ledger.")
        return gaps


def is_screening_rule(row: LimitRow) -> bool:
    """Return whether a row rejects a payment that has a hit."""
    return row.measure == SCREENING.number and row.action == REJECT


def read_coverage(snapshot: ReadSnapshot, bank: int) -> Coverage:
    """Read the network's and the bank's screening rules for each asset and tier."""
    viewer = Viewer("screening", participant=bank)
    rules: dict[tuple[str, int | None], list[LimitRow]] = defaultdict(list)
    cursor = None
    while True:
        page = list_active_limit_sets(snapshot, viewer, ControlQuery(before=cursor))
        for limit_set in page.lines:
            rules[limit_set.asset.code, limit_set.tier] += filter(is_screening_rule, limit_set.rows)
        cursor = page.next
        if cursor is None:
            break
    without_rule, fail_open = [], []
    for asset in list_asset_codes(snapshot):
        screened_tiers = [tier for tier in TIERS if any(row.wait_ms for row in rules[asset, tier])]
        unscreened_tiers = [tier for tier in TIERS if tier not in screened_tiers]
        fail_open_tiers = [
            tier
            for tier in screened_tiers
            if all(row.if_missing < HOLD for row in rules[asset, tier])
        ]
        without_rule += _format_tier_labels(asset, unscreened_tiers)
        fail_open += _format_tier_labels(asset, fail_open_tiers)
    attester = get_bank_role_holders(snapshot, viewer, bank).get(ATTESTER)
    return Coverage(attester.account if attester else None, without_rule, fail_open)


def is_result_required(snapshot: ReadSnapshot, bank: int, payer: bytes, asset: str) -> bool:
    """Return whether a rule holds or rejects an account's payments that are not screened."""
    viewer, query = Viewer("screening", participant=bank), ControlQuery(payer, asset=asset)
    sets = list_active_limit_sets(snapshot, viewer, query).lines
    rows = (row for limit_set in sets for row in limit_set.rows)
    return any(row.measure == SCREENING.number and row.if_missing >= HOLD for row in rows)


def lacks_required_list(snapshot: ReadSnapshot, account: bytes) -> bool:
    """Return whether an account is the attester of a bank with a screening rule and no list."""
    bank = lookup_account_bank(snapshot, account)
    if bank is None or list_versions(snapshot.connection, bank):
        return False
    coverage = read_coverage(snapshot, bank)
    return coverage.attester == account and coverage.without_rule != [*list_asset_codes(snapshot)]


async def describe_coverage_gaps(books: Books, bank: int) -> list[str]:
    """Return `Coverage.describe_gaps`, or why the rules cannot be read yet, as after an upgrade."""
    try:
        coverage = await books.run_query(read_coverage, bank)
    except Refused as error:
        if error.reason is not RejectReason.NOT_READY:
            raise
        return [f"The ledger's rules were not checked. {error.detail}"]
    return coverage.describe_gaps()


def _format_tier_labels(asset: str, tiers: Iterable[int]) -> list[str]:
    numbers = list(map(str, tiers))
    if len(numbers) == len(TIERS):
        return [asset]
    return [f"{asset} (tier {', '.join(numbers)})"] if numbers else []
