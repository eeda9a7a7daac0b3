"""Replays the `[[rule]]` or `[[bank_rule]]` tables of a change file on the books database.

The books service's own query does the replay. This module builds the unsigned change that it takes,
without a wallet or a running network.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from tallystick.cli.rules.history_sources import ReplayHistory
from tallystick.cli.rules.limit_simulation import LimitsReplayResult
from tallystick.contracts.aml.what_if import Verdict
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.proofs.control_records import StoredLimitSet
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import ParticipantId, PaymentId
from tallystick.network.wire.transactions import NO_ACCOUNT, ChangePolicy
from tallystick.services.books.queries.limit_replay import Replay, current_sets, replay_change
from tallystick.services.books.queries.name_lookup import participant_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tallystick.wallet.core.change_description import (
    GovernanceState,
    Names,
    SetKey,
    describe_change,
)
from tallystick.wallet.core.change_file import Entry
from tallystick.wallet.core.control_builder import change_policy
from tallystick.wallet.core.replay_report import replay_fields, result_lines
from tallystick.wallet.core.rule_plan import RulePlanner
from tallystick.wallet.core.tx_builder import Parts, Terms
from tallystick.wallet.history import limit_replay as reported
from tallystick.wallet.history.entries import PartyAnswer

OPERATOR: Final = Viewer("operator", everything=True)
"""The caller has opened the database, and so can read all of it."""


class RowReplay(NamedTuple):
    """A replay of limit rows as JSON fields, as text, and as the data of a chart."""

    document: dict[str, Any]
    lines: list[str]
    over_time: LimitsReplayResult


def replay_rows(
    look: ReadSnapshot,
    history: ReplayHistory,
    entries: Sequence[Entry],
    bank_name: str | None,
    first: int,
) -> RowReplay:
    """Replay the payments from block `first` under the rules in `entries`.

    Raises:
        Refused: A rule is invalid. The detail gives its line.
        OperationalError: `bank_name` is missing, unknown or does not fit the file.
    """
    genesis = history.genesis
    terms = Terms.of(genesis).with_assets([limit.asset for limit in history.limits()])
    planner = RulePlanner(genesis, terms, entries)
    bank, keys = _bank(genesis, bank_name, planner.for_bank), planner.set_keys()
    for _, _, holder in keys:
        if holder != NO_ACCOUNT and participant_of(look, holder) != bank:
            raise OperationalError(f"account {holder.hex()} is not an account of {bank_name}")
    stored: dict[SetKey, StoredLimitSet] = {
        (each.asset, each.tier, each.holder): StoredLimitSet(each.rows, 0, 0, NO_ACCOUNT, ZERO)
        for owner, each in current_sets(look, OPERATOR, sorted({key[0] for key in keys}))
        if owner == bank
    }
    now = GovernanceState(history.height, limit_sets={key: stored.get(key) for key in keys})
    change = _unsigned(terms, planner, now, genesis.participants[0].id if bank is None else bank)
    found = replay_change(look, OPERATOR, change, first=first)
    sentences = [*describe_change(change, terms, Names(genesis), now)]
    fields = replay_fields(_reported(found), terms)
    begin, end = min(found.first_height, found.last_height), found.last_height
    heading = f"Payments replayed from blocks {begin:,} to {end:,}: {found.payments:,}"
    if found.is_partial:
        heading += " (the earlier blocks exceed the size of one replay)"
    over_time = LimitsReplayResult(begin, end, history.time_ms(begin), history.time_ms(end))
    over_time.minutes |= {Verdict.REFUSED: found.stopped, Verdict.PASSES: found.passed}
    document = {"from": begin, "to": end, "sentences": sentences} | fields
    return RowReplay(document, [*sentences, heading, *result_lines(fields)], over_time)


def _bank(genesis: Genesis, name: str | None, for_bank: bool) -> int | None:
    """Return the number of the bank whose rules are replayed, or None for the network's."""
    if not for_bank:
        if name is not None:
            raise OperationalError("--bank applies only to a file with [[bank_rule]] tables")
        return None
    for each in genesis.participants:
        if (name or "").strip().lower() in (each.name.lower(), str(each.id)):
            return each.id
    known = ", ".join(each.name for each in genesis.participants)
    raise OperationalError(f"a file with [[bank_rule]] tables needs --bank with one of: {known}")


def _unsigned(
    terms: Terms, planner: RulePlanner, now: GovernanceState, sender: int
) -> ChangePolicy:
    return change_policy(
        terms,
        Parts(),
        planner.limit_sets(now),
        for_bank=planner.for_bank,
        account=terms.root_account(ParticipantId(sender)),
        id=PaymentId(ZERO),
        now_ms=0,
    )


def _reported(found: Replay) -> reported.LimitReplay:
    """Convert a replay to the form in which the books API reports it."""
    totals = tuple(
        reported.ReplayTotal(
            each.asset.code,
            DECISIONS[each.before],
            DECISIONS[each.after],
            each.payments,
            str(each.amount_minor),
        )
        for each in found.totals
    )
    differences = tuple(
        reported.ReplayDifference(
            str(payment.place),
            payment.time_ms,
            payment.id.hex(),
            PartyAnswer(payment.payer.account.hex()),
            payment.asset.code,
            str(amount_minor),
            DECISIONS[before.action],
            DECISIONS[after.action],
            may_wait,
        )
        for payment, amount_minor, before, after, may_wait in found.differences
        if payment.asset is not None
    )
    omissions = tuple(reported.ReplayOmission(*each) for each in found.not_replayed)
    return reported.LimitReplay(found.payments, found.is_partial, omissions, totals, differences)
