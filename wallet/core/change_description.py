"""Says in words what a change does, for whoever is to sign it: from the signed fields alone, and beside them what holds now.

Not here: how a change is built (`change_plan`).
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final

from tallystick.network.proofs.governance_records import (
    COMPLIANCE,
    GOVERNOR,
    SCORES_OFF,
    SERVICES,
    SUCCESSOR,
    Limit,
    RoleRecord,
    ScoreRule,
    TierRecord,
    in_force,
)
from tallystick.network.wire import money
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import Change, NewLimit
from tallystick.wallet.core.account_record import AccountRecord
from tallystick.wallet.core.tx_builder import Terms

DAY_MS: Final = 86_400_000

PEOPLE_DECIDE: Final = 2
"""Rule R02: without it, nobody is asked."""
FRAUD_SCORE: Final = 28
"""Rule R28: its limit is a `ScoreRule`, not an amount."""
SPAN: Final = {
    1: "in one payment",
    PEOPLE_DECIDE: "in one payment that a person lets go",
    4: "within 24 hours",
    FRAUD_SCORE: "by the fraud score",
}
"""What the limit of a rule is about."""

DUTIES: Final = {
    GOVERNOR: "gives roles away, adds assets, changes the members and raises the level",
    COMPLIANCE: "decides limits and tiers",
    SUCCESSOR: "may take the governor's place after {days} days without a sign of life",
    **dict.fromkeys(SERVICES.values(), "is the service that speaks about payments: {subject}"),
}


@dataclass(frozen=True, slots=True)
class Present:
    """What holds now, as proven records say it. Empty where nobody asked."""

    height: int = 0
    limits: tuple[Limit, ...] = ()
    roles: Mapping[str, RoleRecord] = field(default_factory=lambda: MappingProxyType({}))
    """Those that were given away."""
    accounts: Mapping[bytes, AccountRecord | None] = field(
        default_factory=lambda: MappingProxyType({})
    )
    """None: there is no such account. Those that the nodes did not show are missing."""
    tiers: Mapping[bytes, TierRecord] = field(default_factory=lambda: MappingProxyType({}))
    """Accounts whose tier was changed before."""


class Names:
    """Calls accounts by the names of their banks, as far as the genesis document tells them."""

    def __init__(self, genesis: Genesis | None) -> None:
        """None: nobody has a name."""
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
        """`Alder` for a root account, else the beginning of its hex."""
        return self._roots.get(account) or f"{account.hex()[:12]}…"

    def account(self, account: bytes) -> str:
        """`Alder's own account 1f0a…` for a root account, else its hex alone."""
        name = self._roots.get(account)
        return f"{name}'s own account {account.hex()}" if name else f"account {account.hex()}"


def grouped_amount(minor: int, asset: str, terms: Terms) -> str:
    """An amount with its asset, and with a comma between thousands, so that nobody has to count zeros."""
    whole, point, fraction = money.format_amount(minor, terms.decimals(asset)).partition(".")
    return f"{int(whole):,}{point}{fraction} {asset}"


def written_limit(rule: int, limit_minor: int, asset: str, terms: Terms) -> str:
    """A limit as its rule means it: an amount with its asset, or what follows from a fraud score."""
    return (
        score_rule(limit_minor)
        if rule == FRAUD_SCORE
        else grouped_amount(limit_minor, asset, terms)
    )


def score(points: int) -> str:
    """`72.5 %` of 7,250 basis points."""
    return f"{money.format_amount(points, 2).rstrip('0').rstrip('.')} %"


def score_rule(limit: int) -> str:
    """A limit of rule R28 in short: `from 80 %: wait; no score within 50 ms: pass`, or `off`."""
    rule = ScoreRule.of(limit)
    if rule is None:
        return "off" if limit == SCORES_OFF else f"not known ({limit})"
    high, none = "wait" if rule.high_waits else "note", "wait" if rule.none_waits else "pass"
    return f"from {score(rule.high_points)}: {high}; no score within {rule.within_ms} ms: {none}"


def sentences_of(
    change: Change, terms: Terms, names: Names, now: Present | None = None
) -> Iterator[str]:
    """Yield a sentence for each thing that the change does. `now` adds what holds today."""
    for asset in change.assets:
        cap = grouped_amount(asset.supply_cap_minor, asset.code, terms)
        places = terms.decimals(asset.code)
        yield f"{asset.code} becomes an asset with {places} decimal places. {names.bank(asset.issuer)} issues it, at most {cap} in all."
    for limit in change.limits:
        said = f"Accounts of tier {limit.tier} may send at most {grouped_amount(limit.limit_minor, limit.asset, terms)} {SPAN.get(limit.rule, f'by rule R{limit.rule:02}')}"
        if limit.rule == FRAUD_SCORE:
            said = _scored(limit)
        yield f"{said}{_since(limit, now)}.{_before(limit, now, terms) if now is not None else ''}{_beside(limit, change, now, terms)}{_who_looks(limit, change, now, terms)}"
    for tier in change.tiers:
        account = now.accounts.get(tier.holder) if now is not None else None
        before = f" Now it has tier {account.tier}." if account is not None else ""
        yield f"{_capital(names.account(tier.holder))} gets tier {tier.tier}, and its limits, at once.{before}"
    for role in change.roles:
        duty = DUTIES.get(role.role, "").format(days=role.after_ms // DAY_MS, subject=role.role)
        yield f"{_capital(names.account(role.holder))} becomes {role.role}{': it ' + duty if duty else ''}.{_holder(role.role, now, names)}"
    if not (change.assets or change.limits or change.tiers or change.roles):
        yield "Nothing changes: this is a sign of life of the governor."


def _scored(limit: NewLimit) -> str:
    who = f"{limit.asset} from accounts of tier {limit.tier}"
    rule = ScoreRule.of(limit.limit_minor)
    if limit.limit_minor == SCORES_OFF:
        return f"No fraud score is asked for payments of {who}"
    if rule is None:
        return f"Rule R28 becomes {limit.limit_minor}, which this release cannot read, for payments of {who}"
    high = "has a person look at the payment" if rule.high_waits else "is only noted"
    none = "a person has to look" if rule.none_waits else "the payment passes"
    return (
        f"Payments of {who} that may wait get a fraud score, for which nodes wait {rule.within_ms} ms. "
        f"A score of {score(rule.high_points)} or more {high}; without a score {none}"
    )


def _who_looks(limit: NewLimit, change: Change, now: Present | None, terms: Terms) -> str:
    """Say up to which amount a rule about scores can have a person look: above it, a score is only noted."""
    rule = ScoreRule.of(limit.limit_minor) if limit.rule == FRAUD_SCORE else None
    if now is None or rule is None or not (rule.high_waits or rule.none_waits):
        return ""
    standing = in_force(now.limits, max(limit.from_height, now.height + 1))
    known: tuple[Limit | NewLimit, ...] = (*change.limits, *standing)
    for each in known:
        if (each.rule, each.asset, each.tier) == (PEOPLE_DECIDE, limit.asset, limit.tier):
            most = grouped_amount(each.limit_minor, limit.asset, terms)
            return f" People decide up to {most}; a larger payment does not wait for its score."
    return " No payment waits for its score until people_decide is set."


def _since(limit: NewLimit, now: Present | None) -> str:
    if not limit.from_height or (now is not None and limit.from_height <= now.height + 1):
        return ", from the next block on"
    ahead = f" ({limit.from_height - now.height:,} blocks from now)" if now is not None else ""
    return f", from block {limit.from_height} on{ahead}"


def _before(limit: NewLimit, now: Present, terms: Terms) -> str:
    """Say what holds in the next block, and what has been decided for later: a new decision cancels all that would begin after it."""
    next_height = now.height + 1
    decided = [
        each
        for each in now.limits
        if (each.rule, each.asset, each.tier) == (limit.rule, limit.asset, limit.tier)
    ]
    holding = in_force(decided, next_height)
    said = " Until now no limit is set, so none of their payments passes."
    if limit.rule == PEOPLE_DECIDE:
        said = " Until now nobody is asked: what another limit does not let pass is refused."
    elif limit.rule == FRAUD_SCORE:
        said = " Until now no score is asked for."
    for each in holding:
        said = f" Now: {written_limit(each.rule, each.limit_minor, limit.asset, terms)}, since block {each.from_height}."
    begins = max(limit.from_height, next_height)
    for each in sorted(decided, key=lambda each: each.from_height):
        if each.from_height > next_height:
            planned = f"{written_limit(each.rule, each.limit_minor, limit.asset, terms)} from block {each.from_height} on"
            ends = "this change cancels that" if each.from_height >= begins else "until then"
            said += f" Planned: {planned}; {ends}."
    return said


def _beside(limit: NewLimit, change: Change, now: Present | None, terms: Terms) -> str:
    """Say it if the limit for 24 hours lets no payment come near the one for a payment; the other one of the two stays as it is."""
    other = {1: 4, 4: 1}.get(limit.rule, 0)
    named = (other, limit.asset, limit.tier)
    if now is None or any((each.rule, each.asset, each.tier) == named for each in change.limits):
        return ""
    decided = [each for each in now.limits if (each.rule, each.asset, each.tier) == named]
    height = max(limit.from_height, now.height + 1)
    for standing in in_force(decided, height):
        payment, day = (limit, standing) if limit.rule == 1 else (standing, limit)
        if payment.limit_minor > day.limit_minor:
            return f" No payment above {grouped_amount(day.limit_minor, limit.asset, terms)} passes then, since that is the limit for 24 hours."
    return ""


def _holder(role: str, now: Present | None, names: Names) -> str:
    record = now.roles.get(role) if now is not None else None
    return f" Now: {names.account(record.holder)}." if record is not None else ""


def _capital(text: str) -> str:
    return text[:1].upper() + text[1:]
