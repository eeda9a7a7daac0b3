"""Replays the `[[rule]]` or `[[bank_rule]]` tables of a change file on the books database.

The books service's own query does the replay. This module builds the unsigned change that it takes,
without a wallet or a running network.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from tallystick.common.errors import OperationalError
from tallystick.contracts.aml.what_if import Verdict
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.proofs.control_records import StoredLimitSet
from tallystick.network.proofs.history_entries import Party
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import ParticipantId, PaymentId
from tallystick.network.wire.transactions import NO_ACCOUNT, ChangePolicy
from tallystick.services.compliance.limits.limit_replay import (
    Replay,
    iter_current_limit_sets,
    replay_change,
)
from tallystick.services.compliance.limits.offline_replay.history_sources import ReplayHistory
from tallystick.services.compliance.limits.offline_replay.limit_simulation import LimitsReplayResult
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer
from tallystick.wallet.core.change_description import (
    GovernanceState,
    NameFormatter,
    SetKey,
    describe_change,
)
from tallystick.wallet.core.change_file import Entry
from tallystick.wallet.core.control_builder import build_change_policy
from tallystick.wallet.core.replay_report import build_replay_fields, format_result_lines
from tallystick.wallet.core.rule_plan import RulePlanner
from tallystick.wallet.core.tx_builder import ChangeParts, Terms
from tallystick.wallet.history import limit_replay as reported

OPERATOR: Final = Viewer("operator", everything=True)
"""The caller has opened the database, and so can read all of it."""


class RowReplay(NamedTuple):
    """A replay of limit rows as JSON fields, as text, and as the data of a chart."""

    document: dict[str, Any]
    lines: list[str]
    timeline: LimitsReplayResult


def replay_limit_rows(
    snapshot: ReadSnapshot,
    history: ReplayHistory,
    entries: Sequence[Entry],
    bank_name: str | None,
    first_height: int,
) -> RowReplay:
    """Replay the payments from block `first_height` under the rules in `entries`.

    Raises:
        Refused: A rule is invalid. The detail gives its line.
        OperationalError: `bank_name` is missing, unknown or does not fit the file.
    """
    genesis = history.genesis
    terms = Terms.of(genesis).with_assets([limit.asset for limit in history.limits()])
    planner = RulePlanner(snapshot.banks, terms, entries)
    bank = _resolve_bank(snapshot.banks, bank_name, planner.for_bank)
    changed_keys = planner.changed_set_keys()
    for _, _, holder in changed_keys:
        if holder != NO_ACCOUNT and lookup_account_bank(snapshot, holder) != bank:
            raise OperationalError(f"account {holder.hex()} is not an account of {bank_name}")
    assets = sorted({asset for asset, _, _ in changed_keys})
    stored_sets: dict[SetKey, StoredLimitSet] = {}
    for owner, limit_set in iter_current_limit_sets(snapshot, OPERATOR, assets):
        if owner == bank:
            set_key = (limit_set.asset, limit_set.tier, limit_set.holder)
            stored_sets[set_key] = StoredLimitSet(limit_set.rows, 0, 0, NO_ACCOUNT, ZERO)
    state = GovernanceState(
        history.height, limit_sets={key: stored_sets.get(key) for key in changed_keys}
    )
    sender = genesis.governor if bank is None else bank
    change = _build_unsigned_change(terms, planner, state, sender)
    replay = replay_change(snapshot, OPERATOR, change, first_height=first_height)

    names = NameFormatter(genesis, snapshot.banks)
    descriptions = list(describe_change(change, terms, names, state))
    fields = build_replay_fields(_to_api_replay(replay), terms)
    start_height = min(replay.first_height, replay.last_height)
    end_height = replay.last_height
    heading = (
        f"Payments replayed from blocks {start_height:,} to {end_height:,}: {replay.payments:,}"
    )
    if replay.is_partial:
        heading += " (the earlier blocks exceed the size of one replay)"
    timeline = LimitsReplayResult(
        start_height, end_height, history.time_ms(start_height), history.time_ms(end_height)
    )
    timeline.counts_per_minute |= {Verdict.REFUSED: replay.stopped, Verdict.PASSES: replay.passed}
    document = {"from": start_height, "to": end_height, "sentences": descriptions} | fields
    return RowReplay(document, [*descriptions, heading, *format_result_lines(fields)], timeline)


def _resolve_bank(banks: Banks, name: str | None, for_bank: bool) -> int | None:
    """Return the number of the bank whose rules are replayed, or None for the network's."""
    if not for_bank:
        if name is not None:
            raise OperationalError("--bank applies only to a file with [[bank_rule]] tables")
        return None
    if bank := banks.find(name or ""):
        return bank.id
    bank_names = ", ".join(bank.name for bank in banks)
    raise OperationalError(
        f"a file with [[bank_rule]] tables needs --bank with one of: {bank_names}"
    )


def _build_unsigned_change(
    terms: Terms, planner: RulePlanner, state: GovernanceState, sender: int
) -> ChangePolicy:
    return build_change_policy(
        terms,
        ChangeParts(),
        planner.build_limit_sets(state),
        for_bank=planner.for_bank,
        account=terms.root_account(ParticipantId(sender)),
        id=PaymentId(ZERO),
        now_ms=0,
    )


def _to_api_replay(replay: Replay) -> reported.LimitReplay:
    totals = tuple(
        reported.ReplayTotal(
            total.asset.code,
            DECISIONS[total.before],
            DECISIONS[total.after],
            total.payments,
            str(total.amount_minor),
        )
        for total in replay.totals
    )
    differences = tuple(
        reported.ReplayDifference(
            str(payment.place),
            payment.time_ms,
            payment.id.hex(),
            Party(payment.payer.account.hex()),
            payment.asset.code,
            str(amount_minor),
            DECISIONS[before.action],
            DECISIONS[after.action],
            allow_hold,
        )
        for payment, amount_minor, before, after, allow_hold in replay.differences
        if payment.asset is not None
    )
    omissions = tuple(reported.ReplayOmission(*omission) for omission in replay.not_replayed)
    return reported.LimitReplay(replay.payments, replay.is_partial, omissions, totals, differences)
