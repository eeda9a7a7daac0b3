"""Describes a governance change in plain English for its signers, from the signed fields and, if
available, the current state.

`change_plan` builds the change.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, TypeAlias

from tallystick.network.proofs.control_records import StoredLimitSet
from tallystick.network.proofs.governance_records import (
    ATTESTER,
    AUTHOR_NOTICE_MS,
    COMPLIANCE,
    FREEZE_AUTHORITY,
    GOVERNOR,
    LIMIT_AUTHOR,
    SCORES_OFF,
    SERVICES,
    SETTLEMENT_ACCOUNT,
    SUCCESSOR,
    Limit,
    RoleRecord,
    ScoreRule,
    TierRecord,
    in_force,
)
from tallystick.network.wire import money
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, ChangePolicy, NewLimit
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.wallet.core.account_record import AccountRecord
from tallystick.wallet.core.tx_builder import Terms

DAY_MS: Final = 86_400_000

PEOPLE_DECIDE: Final = 2
"""Rule R02, the limit up to which payments can be held for review. Without it, no payment is
held.
"""
FRAUD_SCORE: Final = 28
"""Rule R28, the fraud score rule. Its limit is a `ScoreRule`, not an amount."""
SPAN: Final = {
    1: "in one payment",
    PEOPLE_DECIDE: "in one payment released by a reviewer",
    4: "within 24 hours",
    FRAUD_SCORE: "by the fraud score",
}
"""Phrase that describes the scope of each rule's limit, by rule number."""

DUTIES: Final = {
    GOVERNOR: "assigns roles, adds assets, changes the validator set and upgrades the protocol",
    COMPLIANCE: "sets limits and tiers",
    SUCCESSOR: "may replace the governor after {days} days without activity by the governor",
    FREEZE_AUTHORITY: "restricts any account and seizes its money under a legal order",
    LIMIT_AUTHOR: "must endorse every change of limits before another account approves it",
    ATTESTER: "attests to the bank's fraud scores, screening and monitoring results",
    SETTLEMENT_ACCOUNT: "pays for many customers, so a screening hit blocks only that payment",
    **dict.fromkeys(
        SERVICES.values(), "is the approved service for this type of attestation: {subject}"
    ),
}

SetKey: TypeAlias = tuple[str, int, bytes]
"""Identifies a limit set of the network or of one bank: the asset, tier and account."""


@dataclass(frozen=True, slots=True)
class GovernanceState:
    """The current governance state, from verified state records. Fields that were not queried are
    empty.
    """

    height: int = 0
    limits: tuple[Limit, ...] = ()
    roles: Mapping[str, RoleRecord] = field(default_factory=lambda: MappingProxyType({}))
    """Records of the roles that have been assigned."""
    accounts: Mapping[bytes, AccountRecord | None] = field(
        default_factory=lambda: MappingProxyType({})
    )
    """Account records, with None for accounts that do not exist. Accounts that the nodes did not
    disclose are omitted.
    """
    tiers: Mapping[bytes, TierRecord] = field(default_factory=lambda: MappingProxyType({}))
    """Tier records of the accounts whose tier has been changed before."""
    limit_sets: Mapping[SetKey, StoredLimitSet | None] = field(
        default_factory=lambda: MappingProxyType({})
    )
    """The limit sets that the change concerns, with None for a set that was never written."""


class Names:
    """Formats account and participant ids with the bank names from the genesis document."""

    def __init__(self, genesis: Genesis | None) -> None:
        """Load the names from `genesis`. If it is None, only ids are shown."""
        self._banks: dict[int, str] = {}
        self._roots: dict[bytes, str] = {}
        if genesis is None:
            return
        terms = Terms.of(genesis)
        self._banks = {each.id: each.name for each in genesis.participants}
        self._roots = {terms.root_account(each.id): each.name for each in genesis.participants}

    def bank(self, number: int) -> str:
        return self._banks.get(number, f"participant {number}")

    def short(self, account: bytes) -> str:
        """Return the bank's name for a root account, or an abbreviated hex id for any other
        account.
        """
        return self._roots.get(account) or f"{account.hex()[:12]}…"

    def account(self, account: bytes) -> str:
        """Return a full description of an account: its hex id, plus the bank's name for a root
        account.
        """
        name = self._roots.get(account)
        return f"{name}'s own account {account.hex()}" if name else f"account {account.hex()}"


def grouped_amount(minor: int, asset: str, terms: Terms) -> str:
    """Format an amount with thousands separators and its asset code."""
    whole, point, fraction = money.format_amount(minor, terms.decimals(asset)).partition(".")
    return f"{int(whole):,}{point}{fraction} {asset}"


def written_limit(rule: int, limit_minor: int, asset: str, terms: Terms) -> str:
    """Format the value of an AML limit for display. For most rules it is an amount with its asset
    code; for the fraud score rule it is a summary of the settings.
    """
    return (
        score_rule(limit_minor)
        if rule == FRAUD_SCORE
        else grouped_amount(limit_minor, asset, terms)
    )


def score(points: int) -> str:
    """Format basis points as a percentage, such as `72.5 %` for 7,250."""
    return f"{money.format_amount(points, 2).rstrip('0').rstrip('.')} %"


def score_rule(limit: int) -> str:
    """Summarize the settings of the fraud score rule in one line: the score threshold, the action
    for a high score, and the action if no score arrives in time.

    Examples: `from 80 %: wait; no score within 50 ms: pass`, or `off`.
    """
    rule = ScoreRule.of(limit)
    if rule is None:
        return "off" if limit == SCORES_OFF else f"unknown ({limit})"
    high, none = "wait" if rule.high_waits else "note", "wait" if rule.none_waits else "pass"
    return f"from {score(rule.high_points)}: {high}; no score within {rule.within_ms} ms: {none}"


def describe_change(
    change: Change | ChangePolicy, terms: Terms, names: Names, now: GovernanceState | None = None
) -> Iterator[str]:
    """Yield one sentence for each asset, limit, tier and role in a governance change. If the
    current state is given, also mention the values that are replaced.
    """
    limit_sets = change.limit_sets if isinstance(change, ChangePolicy) else ()
    for_bank = isinstance(change, ChangePolicy) and change.for_bank
    for asset in change.assets:
        cap = grouped_amount(asset.supply_cap_minor, asset.code, terms)
        places = terms.decimals(asset.code)
        yield (
            f"{asset.code} becomes an asset with {places} decimal places. "
            f"{names.bank(asset.issuer)} issues it, up to a supply cap of {cap}."
        )
    for limit in change.limits:
        said = f"Accounts of tier {limit.tier} may send at most {grouped_amount(limit.limit_minor, limit.asset, terms)} {SPAN.get(limit.rule, f'by rule R{limit.rule:02}')}"
        if limit.rule == FRAUD_SCORE:
            said = _scored(limit, is_policy=bool(limit_sets))
        yield f"{said}{_since(limit, now)}.{_before(limit, now, terms) if now is not None else ''}{_unreachable_limit_note(limit, change, now, terms)}{_review_range_note(limit, change, now, terms)}"
    for each in limit_sets:
        yield from _describe_set(each, for_bank, terms, now)
    for tier in change.tiers:
        account = now.accounts.get(tier.holder) if now is not None else None
        before = f" Its current tier is {account.tier}." if account is not None else ""
        yield (
            f"{_capital(names.account(tier.holder))} moves to tier {tier.tier}, whose limits apply "
            f"immediately.{before}"
        )
    owner = "the bank's " if for_bank else ""
    for role in change.roles:
        if role.holder == NO_ACCOUNT:
            yield f"The role {role.role} becomes vacant.{_holder(role.role, now, names)}"
            continue
        duty = DUTIES.get(role.role, "").format(days=role.after_ms // DAY_MS, subject=role.role)
        yield f"{_capital(names.account(role.holder))} becomes {owner}{role.role}{': it ' + duty if duty else ''}.{_holder(role.role, now, names)}"
        if role.role == FREEZE_AUTHORITY:
            yield "Check that account's keys: any two of them can then seize without a cosigner."
    author = None if now is None else now.roles.get(LIMIT_AUTHOR)
    may_have_author = now is None or (author is not None and author.holder != NO_ACCOUNT)
    if may_have_author and any(role.role == LIMIT_AUTHOR for role in change.roles):
        yield (
            "Unless the current limit author endorses this change, it must still endorse every "
            f"change of limits for {AUTHOR_NOTICE_MS // DAY_MS} days."
        )
    if not (change.assets or change.limits or change.tiers or change.roles or limit_sets):
        yield "Nothing changes: this only shows that the governor is active."


def row_text(row: LimitRow, asset: str, terms: Terms) -> str:
    """Describe a limit row in words."""
    # Imported here, because loading the measure registry would slow down every command.
    from tallystick.contracts.aml.explanations import describe_row

    return describe_row(row, lambda minor: grouped_amount(minor, asset, terms))


def _describe_set(
    new: LimitSet, for_bank: bool, terms: Terms, now: GovernanceState | None
) -> Iterator[str]:
    """Yield a heading, and one line for each row that the set adds, keeps or removes."""
    where = f"tier {new.tier}" if new.holder == NO_ACCOUNT else f"account {new.holder.hex()}"
    whose = f"The {'bank' if for_bank else 'network'}'s rules for {new.asset}, {where}"
    key = new.asset, new.tier, new.holder
    if now is None or key not in now.limit_sets:
        yield f"{whose}, are {'all replaced by these:' if new.rows else 'all removed.'}"
        yield from (f"  {row_text(row, new.asset, terms)}" for row in new.rows)
        return
    stored = now.limit_sets[key]
    before = () if stored is None else stored.rows
    yield f"{whose}, from the next transaction on:{'' if before or new.rows else ' none.'}"
    for row in new.rows:
        yield f"  {'kept' if row in before else 'new'}: {row_text(row, new.asset, terms)}"
    for row in before:
        if row not in new.rows:
            yield f"  removed: {row_text(row, new.asset, terms)}"


def _scored(limit: NewLimit, is_policy: bool) -> str:
    who = f"{limit.asset} from accounts of tier {limit.tier}"
    rule = ScoreRule.of(limit.limit_minor)
    if limit.limit_minor == SCORES_OFF and is_policy:
        return f"The older fraud score rule (R28) is turned off for payments of {who}"
    if limit.limit_minor == SCORES_OFF:
        return f"No fraud score is requested for payments of {who}"
    if rule is None:
        return f"Rule R28 becomes {limit.limit_minor}, which this release cannot read, for payments of {who}"
    high = "holds the payment for review" if rule.high_waits else "is only recorded"
    none = "the payment is held for review" if rule.none_waits else "the payment passes"
    return (
        f"Holdable payments of {who} get a fraud score, for which nodes wait {rule.within_ms} "
        f"ms. A score of {score(rule.high_points)} or more {high}; without a score {none}"
    )


def _review_range_note(
    limit: NewLimit, change: Change | ChangePolicy, now: GovernanceState | None, terms: Terms
) -> str:
    """Return a sentence that tells signers the largest payment that a fraud score can put on hold.
    For larger payments, the score is only recorded.
    """
    rule = ScoreRule.of(limit.limit_minor) if limit.rule == FRAUD_SCORE else None
    if now is None or rule is None or not (rule.high_waits or rule.none_waits):
        return ""
    standing = in_force(now.limits, max(limit.from_height, now.height + 1))
    known: tuple[Limit | NewLimit, ...] = (*change.limits, *standing)
    for each in known:
        if (each.rule, each.asset, each.tier) == (PEOPLE_DECIDE, limit.asset, limit.tier):
            most = grouped_amount(each.limit_minor, limit.asset, terms)
            return (
                f" Payments up to {most} can be held for review; a larger payment is not held "
                "because of its score."
            )
    return " No payment is held because of its score until people_decide is set."


def _since(limit: NewLimit, now: GovernanceState | None) -> str:
    if not limit.from_height or (now is not None and limit.from_height <= now.height + 1):
        return ", from the next block on"
    ahead = f" ({limit.from_height - now.height:,} blocks from now)" if now is not None else ""
    return f", from block {limit.from_height} on{ahead}"


def _before(limit: NewLimit, now: GovernanceState, terms: Terms) -> str:
    """Describe the existing AML limit that a new limit replaces, and any scheduled changes to it.

    The new limit cancels every scheduled change that would take effect at the same block or later.
    """
    next_height = now.height + 1
    decided = [
        each
        for each in now.limits
        if (each.rule, each.asset, each.tier) == (limit.rule, limit.asset, limit.tier)
    ]
    holding = in_force(decided, next_height)
    said = " Currently no limit is set, so all their payments are rejected."
    if limit.rule == PEOPLE_DECIDE:
        said = (
            " Currently no payments are held for review: a payment that exceeds another limit is "
            "rejected."
        )
    elif limit.rule == FRAUD_SCORE:
        said = " Currently no score is requested."
    for each in holding:
        said = f" Now: {written_limit(each.rule, each.limit_minor, limit.asset, terms)}, since block {each.from_height}."
    begins = max(limit.from_height, next_height)
    for each in sorted(decided, key=lambda each: each.from_height):
        if each.from_height > next_height:
            planned = f"{written_limit(each.rule, each.limit_minor, limit.asset, terms)} from block {each.from_height} on"
            ends = "this change cancels that" if each.from_height >= begins else "until then"
            said += f" Planned: {planned}; {ends}."
    return said


def _unreachable_limit_note(
    limit: NewLimit, change: Change | ChangePolicy, now: GovernanceState | None, terms: Terms
) -> str:
    """Return a warning if a governance change would leave the per-payment limit above the 24-hour
    limit, where no payment could reach it.

    This check applies only if the change sets just one of the two limits.
    """
    other = {1: 4, 4: 1}.get(limit.rule, 0)
    named = (other, limit.asset, limit.tier)
    if now is None or any((each.rule, each.asset, each.tier) == named for each in change.limits):
        return ""
    decided = [each for each in now.limits if (each.rule, each.asset, each.tier) == named]
    height = max(limit.from_height, now.height + 1)
    for standing in in_force(decided, height):
        payment, day = (limit, standing) if limit.rule == 1 else (standing, limit)
        if payment.limit_minor > day.limit_minor:
            return (
                " The 24-hour limit still rejects any payment above "
                f"{grouped_amount(day.limit_minor, limit.asset, terms)}."
            )
    return ""


def _holder(role: str, now: GovernanceState | None, names: Names) -> str:
    record = now.roles.get(role) if now is not None else None
    if record is None or record.holder == NO_ACCOUNT:
        return ""
    return f" Now: {names.account(record.holder)}."


def _capital(text: str) -> str:
    return text[:1].upper() + text[1:]
