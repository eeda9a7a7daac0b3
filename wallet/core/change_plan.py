"""Builds a governance change from the entries of a change file and the current ledger state.

A change includes the digest of each value that it replaces, so it is built from verified state
records. If one of them changes before the transaction settles, the ledger rejects it as STALE.

This module interprets names, amounts and tiers. `change_file` parses the file, and the wallet's
governance API fetches the records.
"""

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from tallystick.network.proofs.governance_records import (
    COMPLIANCE,
    FREEZE_AUTHORITY,
    GOVERNOR,
    LIMIT_AUTHOR,
    ROLES,
    SCORE_MAX,
    SCORE_WITHIN_MS_MAX,
    SCORES_OFF,
    SUCCESSOR,
    Limit,
    ScoreRule,
    latest,
    replaced,
)
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.money import parse_amount
from tallystick.network.wire.text_checks import is_code
from tallystick.network.wire.transactions import NO_ACCOUNT, NewAsset, NewLimit, NewRole, NewTier
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.wallet.core.change_description import (
    DAY_MS,
    FRAUD_SCORE,
    GovernanceState,
    grouped_amount,
)
from tallystick.wallet.core.change_file import Entry, refuse
from tallystick.wallet.core.tx_builder import Parts, Terms
from tallystick.wallet.tabular.amount_parser import decimal_sign, plain_amount

SCORE_FIELDS: Final = frozenset({"fraud_score", "high_score", "no_score", "score_within"})


def score_limit(entry: Entry, standing: int | None) -> int:
    """Convert the fraud score settings in a change file entry to the single integer in which the
    ledger stores them.

    `ScoreRule` defines the encoding of this limit (rule R28). Omitted settings keep their values
    from `standing`, the most recently set limit.

    Raises `Refused` with the line number and cause if a field is invalid.
    """
    given = entry.values
    others = sorted(SCORE_FIELDS & given.keys() - {"fraud_score"})
    if given.get("fraud_score", "").lower() == "off":
        if others:
            entry.fault(others[0], f"{others[0]} cannot be set when fraud_score is off")
        return SCORES_OFF
    before = None if standing is None else ScoreRule.of(standing)
    if before is None and "fraud_score" not in given:
        entry.fault(
            others[0], f"fraud scoring is not enabled yet, so {others[0]} requires fraud_score"
        )
    before = before or ScoreRule(0)
    return ScoreRule(
        basis_points(entry, "fraud_score") if "fraud_score" in given else before.high_points,
        _waits(entry, "high_score", "note") if "high_score" in given else before.high_waits,
        _waits(entry, "no_score", "pass") if "no_score" in given else before.none_waits,
        _within_ms(entry) if "score_within" in given else before.within_ms,
    ).limit


def basis_points(entry: Entry, name: str) -> int:
    """Parse a percentage such as `80 %` into basis points."""
    text = entry.values[name]
    try:
        points = parse_amount(text.removesuffix("%").strip().replace(",", "."), 2, 0)
    except Refused:
        points = SCORE_MAX + 1
    if points > SCORE_MAX:
        off = ", or off" if name == "fraud_score" else ""
        wanted = f"a percentage from 0 to 100 %, such as 80 %{off}"
        entry.fault(name, f"{name} must be {wanted}, not {text!r}")
    if 0 < points <= 100 and not text.endswith("%"):
        entry.fault(name, f"{text} may mean {points} % or {text} %: write it with %")
    return points


def _waits(entry: Entry, name: str, otherwise: str) -> bool:
    """Parse a fraud score action from a change file, and return whether it is `wait`, which holds
    the payment for review.

    `otherwise` is the only other accepted value. Any other value raises `Refused`.
    """
    text = entry.values[name]
    if text.lower() not in ("wait", otherwise):
        entry.fault(name, f"{name} must be wait or {otherwise}, not {text!r}")
    return text.lower() == "wait"


def _within_ms(entry: Entry) -> int:
    text = entry.values["score_within"]
    number = text.lower().removesuffix("ms").strip()
    is_number = number.isascii() and number.isdecimal() and len(number) < 4
    if not is_number or int(number) > SCORE_WITHIN_MS_MAX:
        wanted = f"0 to {SCORE_WITHIN_MS_MAX} whole milliseconds, such as 20 ms"
        entry.fault("score_within", f"score_within must be {wanted}, not {text!r}")
    return int(number)


RULES: Final = {"one_payment": 1, "people_decide": 2, "in_24_hours": 4, "fraud_score": FRAUD_SCORE}
"""AML rule number for each limit field of a change file."""
AMOUNTS: Final = ("one_payment", "people_decide", "in_24_hours", "supply_cap", "threshold")

LEVEL_4_ROLES: Final = (FREEZE_AUTHORITY, LIMIT_AUTHOR)
VACANT: Final = "none"
"""The holder that vacates a role, from protocol level 4."""

SUCCESSOR_AFTER_DAYS: Final = 30
"""Default number of days without activity by the governor after which a successor may take over."""


class ChangePlanner:
    """Converts the entries of a change file to the limits, tiers, assets and roles of a governance
    transaction.
    """

    def __init__(self, genesis: Genesis, terms: Terms, entries: Sequence[Entry]) -> None:
        self._genesis, self._terms, self._entries = genesis, terms, entries
        self._sign = decimal_sign(
            (entry.lines.get(name, 0), entry.values[name])
            for entry in entries
            for name in AMOUNTS
            if name in entry.values and not entry.values[name].endswith("%")
        )
        self._added = {entry.values["code"] for entry in entries if entry.table == "asset"}

    def accounts(self) -> set[AccountId]:
        """Return the accounts to which the change file assigns a tier or role. The caller must
        fetch their current state records.
        """
        tiers = [self._account(each, "account") for each in self._of("account")]
        holders = map(self._holder, self._of("role") + self._of("bank_role"))
        return {*tiers, *holders} - {AccountId(NO_ACCOUNT)}

    def parts(self, now: GovernanceState) -> Parts:
        """Return the limits, tiers, assets and roles that the change file sets. Raises `Refused`
        with the line number and cause if an entry is invalid for this network.
        """
        assets = [self._asset(entry) for entry in self._of("asset")]
        limits = list(chain.from_iterable(self._limits(each, now) for each in self._of("limit")))
        tiers = [(entry, self._tier(entry, now)) for entry in self._of("account")]
        roles = [(entry, self._role(entry, now)) for entry in self._of("role")]
        check_once(
            [
                (entry, f"rule R{each.rule:02} for {each.asset}, tier {each.tier},")
                for entry, each in limits
            ]
        )
        self._check_reachable(limits)
        check_once([(entry, f"account {each.holder.hex()}") for entry, each in tiers])
        check_once([(entry, f"role {each.role}") for entry, each in roles])
        for name, found, most in (
            ("limits", limits, bounds.LIMITS_CHANGED_MAX),
            ("accounts", tiers, bounds.TIERS_CHANGED_MAX),
            ("new assets", assets, bounds.ASSETS_ADDED_MAX),
        ):
            if len(found) > most:
                refuse(
                    0,
                    f"a change can have at most {most} {name}, but this one has {len(found)}: "
                    "split the file",
                )
        return Parts(
            tuple(
                sorted(
                    (each for _, each in limits),
                    key=lambda each: (each.rule, each.asset, each.tier),
                )
            ),
            tuple(sorted((each for _, each in tiers), key=lambda each: each.holder)),
            tuple(sorted(assets, key=lambda each: each.code)),
            tuple(sorted((each for _, each in roles), key=lambda each: each.role)),
        )

    def _of(self, table: str) -> list[Entry]:
        return [entry for entry in self._entries if entry.table == table]

    def _limits(self, entry: Entry, now: GovernanceState) -> Iterator[tuple[Entry, NewLimit]]:
        asset, tier = self._known_asset(entry), whole_number(entry, "tier", 3)
        if not {*RULES, *SCORE_FIELDS} & entry.values.keys():
            entry.fault("", f"[[limit]] needs {' or '.join(RULES)}")
        from_height = (
            whole_number(entry, "from_block", 2**63 - 1) if "from_block" in entry.values else 0
        )
        standing = latest(now.limits)
        for name, rule in RULES.items():
            before = standing.get((rule, asset, tier))
            if rule == FRAUD_SCORE and SCORE_FIELDS & entry.values.keys():
                limit_minor = self._score_limit(entry, before)
            elif name in entry.values:
                limit_minor = self._minor(entry, name, asset, 0)
            else:
                continue
            if limit_minor is not None:
                yield entry, NewLimit(rule, asset, tier, limit_minor, from_height, replaced(before))

    def _score_limit(self, entry: Entry, before: Limit | None) -> int | None:
        """Return the new value of rule R28, or None to leave the rule as it is."""
        return score_limit(entry, None if before is None else before.limit_minor)

    def _known_asset(self, entry: Entry) -> str:
        asset = entry.values["asset"].upper()
        if asset not in self._added and asset not in self._terms.exponents:
            known = ", ".join(sorted({*self._terms.exponents, *self._added}))
            entry.fault("asset", f"{asset} is not on this network (it has {known})")
        return asset

    def _check_reachable(self, limits: Sequence[tuple[Entry, NewLimit]]) -> None:
        """Reject a per-payment limit that exceeds the 24-hour limit. It could never be reached, so
        one of the two is probably a typo.
        """
        of_a_day = {
            (each.asset, each.tier): each for _, each in limits if each.rule == RULES["in_24_hours"]
        }
        for entry, each in limits:
            day = of_a_day.get((each.asset, each.tier))
            if (
                each.rule != RULES["one_payment"]
                or day is None
                or each.limit_minor <= day.limit_minor
            ):
                continue
            one, all_ = (
                grouped_amount(limit.limit_minor, limit.asset, self._terms) for limit in (each, day)
            )
            entry.fault(
                "one_payment",
                f"the per-payment limit of {one} exceeds the 24-hour limit of {all_}: correct "
                "one of them",
            )

    def _tier(self, entry: Entry, now: GovernanceState) -> NewTier:
        holder = self._account(entry, "account")
        self._check_there(entry, "account", holder, now)
        return NewTier(holder, whole_number(entry, "tier", 3), replaced(now.tiers.get(holder)))

    def _asset(self, entry: Entry) -> NewAsset:
        code = entry.values["code"]
        if not (
            is_code(code) and code[0].isalpha() and 3 <= len(code) <= bounds.ASSET_CODE_LENGTH_MAX
        ):
            entry.fault(
                "code",
                f"{code!r} is not a valid asset code: use 3 to 12 capital letters and digits, "
                "such as GBP",
            )
        if code in self._terms.exponents:
            entry.fault("code", f"{code} already exists on this network")
        name = entry.values["issuer"]
        issuer = self._bank(name)
        if issuer is None:
            entry.fault("issuer", f"{name!r} is not a participant: {self._banks()}")
        return NewAsset(code, issuer, self._minor(entry, "supply_cap", code, 1))

    def _role(self, entry: Entry, now: GovernanceState) -> NewRole:
        role = entry.values["role"].lower()
        known = (*ROLES, *LEVEL_4_ROLES)
        if role not in known:
            entry.fault("role", f"unknown role {role!r}: valid roles are {', '.join(known)}")
        holder = self._holder(entry)
        if holder == NO_ACCOUNT and role in (GOVERNOR, COMPLIANCE):
            entry.fault("holder", f"the {role} role cannot be vacant: name its new holder")
        self._check_there(entry, "holder", holder, now)
        after_ms = 0
        if role == SUCCESSOR:
            days = (
                whole_number(entry, "after_days", 36_500)
                if "after_days" in entry.values
                else SUCCESSOR_AFTER_DAYS
            )
            if not days:
                entry.fault("after_days", "after_days must be at least 1")
            after_ms = days * DAY_MS
        elif "after_days" in entry.values:
            entry.fault("after_days", "after_days applies only to the successor role")
        return NewRole(role, holder, after_ms, replaced(now.roles.get(role)))

    def _holder(self, entry: Entry) -> AccountId:
        if entry.values["holder"].lower() == VACANT and self._bank(VACANT) is None:
            return AccountId(NO_ACCOUNT)
        return self._account(entry, "holder")

    def _check_there(
        self, entry: Entry, name: str, account: AccountId, now: GovernanceState
    ) -> None:
        if now.accounts.get(account, account) is None:
            entry.fault(name, f"there is no account {account.hex()}")

    def _minor(self, entry: Entry, name: str, asset: str, least_minor: int) -> int:
        text, decimals = entry.values[name], self._terms.decimals(asset)
        try:
            return parse_amount(
                plain_amount(text, asset, decimals, self._sign), decimals, least_minor
            )
        except Refused as refused:
            entry.fault(name, refused.detail)

    def _account(self, entry: Entry, name: str) -> AccountId:
        """Parse a field as an account id in hex, or as a participant's name that stands for its
        root account.
        """
        text = entry.values[name]
        bank = self._bank(text)
        if bank is not None:
            return self._terms.root_account(bank)
        try:
            return parse_account(text)
        except Refused:
            entry.fault(
                name,
                f"{text!r} is neither an account (40 hex digits) nor a participant: {self._banks()}",
            )

    def _bank(self, name: str) -> ParticipantId | None:
        found = [
            each.id
            for each in self._genesis.participants
            if each.name.casefold() == name.casefold()
        ]
        return found[0] if len(found) == 1 else None

    def _banks(self) -> str:
        names = [each.name for each in self._genesis.participants]
        return (
            "the participants are "
            f"{', '.join(names[:12])}{' and others' if len(names) > 12 else ''}"
        )


def needs_level_4(entry: Entry) -> bool:
    """Return whether an entry of a change file has no meaning below protocol level 4."""
    if entry.table == "role":
        given = entry.values
        return given["role"].lower() in LEVEL_4_ROLES or given["holder"].lower() == VACANT
    return entry.table in ("rule", "bank_rule", "bank_role")


def sender_of(
    parts: Parts,
    genesis: Genesis,
    now: GovernanceState,
    own: AccountId | None = None,
    limit_sets: Sequence[LimitSet] = (),
) -> AccountId:
    """Return the account that must sign a change. Raises `Refused` if no single account holds all
    the required roles.

    `own` is the caller's account. A successor who takes over as governor signs with their own
    account.
    """
    successor = now.roles.get(SUCCESSOR)
    given = [(each.role, each.holder) for each in parts.roles]
    if (
        own is not None
        and successor is not None
        and own == successor.holder
        and given == [(GOVERNOR, own)]
    ):
        return own
    founder = Terms.of(genesis).root_account(genesis.governor)
    governor = AccountId(now.roles[GOVERNOR].holder) if GOVERNOR in now.roles else founder
    compliance = AccountId(now.roles[COMPLIANCE].holder) if COMPLIANCE in now.roles else governor
    added = {asset.code for asset in parts.assets}
    needed = set()
    limited = {each.asset for each in parts.limits} | {each.asset for each in limit_sets}
    if parts.tiers or limited - added:
        needed.add(compliance)
    if parts.roles or parts.assets or not needed:
        needed.add(governor)
    if len(needed) > 1:
        refuse(
            0,
            "limits and tiers must be signed by the compliance role, and roles and new assets "
            "by the governor: split the file in two",
        )
    return needed.pop()


def whole_number(entry: Entry, name: str, most: int) -> int:
    """Parse a field as a number from 0 to `most`, or raise `Refused` with its line."""
    text = entry.values[name]
    if not (text.isascii() and text.isdecimal() and len(text) < 20 and int(text) <= most):
        wanted = f"a whole number from 0 to {most}" if most < 2**32 else "a whole number"
        entry.fault(name, f"{name} must be {wanted}, not {text!r}")
    return int(text)


def check_once(found: Sequence[tuple[Entry, str]]) -> None:
    """Raise `Refused` if two entries change the same item."""
    seen: dict[str, Entry] = {}
    for entry, name in found:
        first = seen.setdefault(name, entry)
        if first is not entry:
            entry.fault("", f"{name} already appears in line {first.lines.get('', 0)}")
