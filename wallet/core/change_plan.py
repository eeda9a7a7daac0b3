"""Builds a governance change from the entries of a change file and the current ledger state.

A change includes the digest of each value that it replaces, so it is built from verified state
records. If one of them changes before the transaction settles, the ledger rejects it as STALE.

This module interprets names, amounts and tiers. `change_file` parses the file, and the wallet's
governance API fetches the records.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from tallystick.common.time_units import DAY_MS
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
    ScoreRule,
    latest_limits,
    role_keys_digest,
    setting_digest,
)
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.money import parse_amount
from tallystick.network.wire.text_checks import is_valid_code
from tallystick.network.wire.transactions import NO_ACCOUNT, NewAsset, NewLimit, NewRole, NewTier
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.wallet.core.change_description import (
    FRAUD_SCORE,
    GovernanceState,
    format_grouped_amount,
)
from tallystick.wallet.core.change_file import Entry, parse_whole_number, raise_line_error
from tallystick.wallet.core.role_keys import check_holder_keys, parse_named_keys
from tallystick.wallet.core.tx_builder import ChangeParts, Terms
from tallystick.wallet.tabular.amount_parser import infer_decimal_separator, normalize_amount

SCORE_FIELDS: Final = frozenset({"fraud_score", "high_score", "no_score", "score_within"})


def encode_score_rule(entry: Entry, current_limit: int | None) -> int:
    """Convert the fraud score settings in a change file entry to the single integer in which the
    ledger stores them.

    `ScoreRule` defines the encoding of this limit (rule R28). Omitted settings keep their values
    from `current_limit`, the most recently set limit.

    Raises `Refused` with the line number and cause if a field is invalid.
    """
    values = entry.values
    other_fields = sorted(SCORE_FIELDS & values.keys() - {"fraud_score"})
    if values.get("fraud_score", "").lower() == "off":
        if other_fields:
            entry.raise_field_error(
                other_fields[0], f"{other_fields[0]} cannot be set when fraud_score is off"
            )
        return SCORES_OFF
    current_rule = None if current_limit is None else ScoreRule.from_limit(current_limit)
    if current_rule is None and "fraud_score" not in values:
        entry.raise_field_error(
            other_fields[0],
            f"fraud scoring is not enabled yet, so {other_fields[0]} requires fraud_score",
        )
    current_rule = current_rule or ScoreRule(0)
    high_points = current_rule.high_points
    if "fraud_score" in values:
        high_points = parse_basis_points(entry, "fraud_score")
    holds_high_score = current_rule.high_waits
    if "high_score" in values:
        holds_high_score = _is_hold_action(entry, "high_score", alternative="note")
    holds_missing_score = current_rule.none_waits
    if "no_score" in values:
        holds_missing_score = _is_hold_action(entry, "no_score", alternative="pass")
    timeout_ms = (
        _parse_score_timeout_ms(entry) if "score_within" in values else current_rule.within_ms
    )
    return ScoreRule(high_points, holds_high_score, holds_missing_score, timeout_ms).limit


def parse_basis_points(entry: Entry, name: str) -> int:
    """Parse a percentage such as `80 %` into basis points."""
    text = entry.values[name]
    number_text = text.removesuffix("%").strip().replace(",", ".")
    try:
        points = parse_amount(number_text, 2, 0)
    except Refused:
        points = SCORE_MAX + 1  # reported below, like a value that is out of range
    if points > SCORE_MAX:
        off_hint = ", or off" if name == "fraud_score" else ""
        expected = f"a percentage from 0 to 100 %, such as 80 %{off_hint}"
        entry.raise_field_error(name, f"{name} must be {expected}, not {text!r}")
    if 0 < points <= 100 and not text.endswith("%"):
        entry.raise_field_error(name, f"{text} may mean {points} % or {text} %: write it with %")
    return points


def _is_hold_action(entry: Entry, name: str, alternative: str) -> bool:
    """Parse a fraud score action from a change file, and return whether it is `wait`, which holds
    the payment for review.

    `alternative` is the only other accepted value. Any other value raises `Refused`.
    """
    text = entry.values[name]
    if text.lower() not in ("wait", alternative):
        entry.raise_field_error(name, f"{name} must be wait or {alternative}, not {text!r}")
    return text.lower() == "wait"


def _parse_score_timeout_ms(entry: Entry) -> int:
    text = entry.values["score_within"]
    number = text.lower().removesuffix("ms").strip()
    is_number = number.isascii() and number.isdecimal() and len(number) < 4
    if not is_number or int(number) > SCORE_WITHIN_MS_MAX:
        expected = f"0 to {SCORE_WITHIN_MS_MAX} whole milliseconds, such as 20 ms"
        entry.raise_field_error("score_within", f"score_within must be {expected}, not {text!r}")
    return int(number)


RULE_BY_FIELD: Final = {
    "one_payment": 1,
    "review_limit": 2,
    "in_24_hours": 4,
    "fraud_score": FRAUD_SCORE,
}
"""AML rule number for each limit field of a change file."""
AMOUNT_FIELDS: Final = ("one_payment", "review_limit", "in_24_hours", "supply_cap", "threshold")

POLICY_ROLES: Final = (FREEZE_AUTHORITY, LIMIT_AUTHOR)
"""The roles that only a `ChangePolicy` can assign."""
VACANT: Final = "none"
"""The holder that vacates a role."""

SUCCESSOR_AFTER_DAYS: Final = 30
"""Default number of days without activity by the governor after which a successor may take over."""


class ChangePlanner:
    """Converts the entries of a change file to the limits, tiers, assets and roles of a governance
    transaction.
    """

    def __init__(self, banks: Banks, terms: Terms, entries: Sequence[Entry]) -> None:
        self._banks, self._terms, self._entries = banks, terms, entries
        self._decimal_sign = infer_decimal_separator(
            (entry.lines.get(name, 0), entry.values[name])
            for entry in entries
            for name in AMOUNT_FIELDS
            if name in entry.values and not entry.values[name].endswith("%")
        )
        self._added_assets = {entry.values["code"] for entry in entries if entry.table == "asset"}

    def list_accounts(self) -> set[AccountId]:
        """Return the accounts to which the change file assigns a tier or role. The caller must
        fetch their current state records.
        """
        tiers = [
            self._parse_account_field(entry, "account")
            for entry in self._entries_in_table("account")
        ]
        holders = map(
            self._parse_holder, self._entries_in_table("role") + self._entries_in_table("bank_role")
        )
        return {*tiers, *holders} - {AccountId(NO_ACCOUNT)}

    def build_change_items(self, state: GovernanceState) -> ChangeParts:
        """Return the limits, tiers, assets and roles that the change file sets. Raises `Refused`
        with the line number and cause if an entry is invalid for this network.
        """
        assets = [self._parse_asset(entry) for entry in self._entries_in_table("asset")]
        limits: list[tuple[Entry, NewLimit]] = []
        for entry in self._entries_in_table("limit"):
            limits.extend(self._parse_limits(entry, state))
        tiers = [
            (entry, self._parse_tier(entry, state)) for entry in self._entries_in_table("account")
        ]
        roles = [
            (entry, self._parse_role(entry, state)) for entry in self._entries_in_table("role")
        ]
        limit_labels = [
            (entry, f"rule R{limit.rule:02} for {limit.asset}, tier {limit.tier},")
            for entry, limit in limits
        ]
        check_no_duplicates(limit_labels)
        self._check_limits_consistent(limits)
        check_no_duplicates([(entry, f"account {tier.holder.hex()}") for entry, tier in tiers])
        check_no_duplicates([(entry, f"role {role.role}") for entry, role in roles])
        size_limits = (
            ("limits", limits, bounds.LIMITS_CHANGED_MAX),
            ("accounts", tiers, bounds.TIERS_CHANGED_MAX),
            ("new assets", assets, bounds.ASSETS_ADDED_MAX),
        )
        for name, items, maximum in size_limits:
            if len(items) > maximum:
                raise_line_error(
                    0,
                    f"a change can have at most {maximum} {name}, but this one has {len(items)}: "
                    "split the file",
                )
        new_limits = [limit for _, limit in limits]
        new_tiers = [tier for _, tier in tiers]
        new_roles = [role for _, role in roles]
        return ChangeParts(
            tuple(sorted(new_limits, key=lambda limit: (limit.rule, limit.asset, limit.tier))),
            tuple(sorted(new_tiers, key=lambda tier: tier.holder)),
            tuple(sorted(assets, key=lambda asset: asset.code)),
            tuple(sorted(new_roles, key=lambda role: role.role)),
        )

    def _entries_in_table(self, table: str) -> list[Entry]:
        return [entry for entry in self._entries if entry.table == table]

    def _parse_limits(
        self, entry: Entry, state: GovernanceState
    ) -> Iterator[tuple[Entry, NewLimit]]:
        """Yield each limit that a [[limit]] table sets, paired with the table."""
        asset = self._parse_known_asset(entry)
        tier = parse_whole_number(entry, "tier", maximum=3)
        limit_fields = {*RULE_BY_FIELD, *SCORE_FIELDS}
        if limit_fields.isdisjoint(entry.values):
            entry.raise_field_error("", f"[[limit]] needs {' or '.join(RULE_BY_FIELD)}")
        from_height = 0
        if "from_block" in entry.values:
            from_height = parse_whole_number(entry, "from_block", maximum=2**63 - 1)
        current_limits = latest_limits(state.limits)
        for name, rule in RULE_BY_FIELD.items():
            current_limit = current_limits.get((rule, asset, tier))
            if rule == FRAUD_SCORE and SCORE_FIELDS & entry.values.keys():
                # A limit row replaces rule R28, which a ledger may have from protocol level 3.
                if current_limit is None or current_limit.limit_minor == SCORES_OFF:
                    continue
                limit_minor = SCORES_OFF
            elif name in entry.values:
                limit_minor = self._parse_amount_field(entry, name, asset, minimum_minor=0)
            else:
                continue
            replaced_digest = setting_digest(current_limit)
            yield entry, NewLimit(rule, asset, tier, limit_minor, from_height, replaced_digest)

    def _parse_known_asset(self, entry: Entry) -> str:
        asset = entry.values["asset"].upper()
        if asset not in self._added_assets and asset not in self._terms.exponents:
            known_assets = ", ".join(sorted({*self._terms.exponents, *self._added_assets}))
            entry.raise_field_error(
                "asset", f"{asset} is not on this network (it has {known_assets})"
            )
        return asset

    def _check_limits_consistent(self, limits: Sequence[tuple[Entry, NewLimit]]) -> None:
        """Reject a per-payment limit that exceeds the 24-hour limit. It could never be reached, so
        one of the two is probably a typo.
        """
        daily_limits = {
            (new_limit.asset, new_limit.tier): new_limit
            for _, new_limit in limits
            if new_limit.rule == RULE_BY_FIELD["in_24_hours"]
        }
        for entry, new_limit in limits:
            daily_limit = daily_limits.get((new_limit.asset, new_limit.tier))
            if (
                new_limit.rule != RULE_BY_FIELD["one_payment"]
                or daily_limit is None
                or new_limit.limit_minor <= daily_limit.limit_minor
            ):
                continue
            payment_text = format_grouped_amount(
                new_limit.limit_minor, new_limit.asset, self._terms
            )
            daily_text = format_grouped_amount(
                daily_limit.limit_minor, daily_limit.asset, self._terms
            )
            entry.raise_field_error(
                "one_payment",
                f"the per-payment limit of {payment_text} exceeds the 24-hour limit of "
                f"{daily_text}: correct one of them",
            )

    def _parse_tier(self, entry: Entry, state: GovernanceState) -> NewTier:
        holder = self._parse_account_field(entry, "account")
        self._check_account_exists(entry, "account", holder, state)
        return NewTier(
            holder, parse_whole_number(entry, "tier", 3), setting_digest(state.tiers.get(holder))
        )

    def _parse_asset(self, entry: Entry) -> NewAsset:
        code = entry.values["code"]
        has_valid_length = 3 <= len(code) <= bounds.ASSET_CODE_LENGTH_MAX
        if not (is_valid_code(code) and code[0].isalpha() and has_valid_length):
            entry.raise_field_error(
                "code",
                f"{code!r} is not a valid asset code: use 3 to 12 capital letters and digits, "
                "such as GBP",
            )
        if code in self._terms.exponents:
            entry.raise_field_error("code", f"{code} already exists on this network")
        name = entry.values["issuer"]
        issuer = self._find_bank(name)
        if issuer is None:
            entry.raise_field_error(
                "issuer", f"{name!r} is not a participant: {self._describe_participants()}"
            )
        supply_cap_minor = self._parse_amount_field(entry, "supply_cap", code, minimum_minor=1)
        return NewAsset(code, issuer, supply_cap_minor)

    def _parse_role(self, entry: Entry, state: GovernanceState) -> NewRole:
        role = entry.values["role"].lower()
        valid_roles = (*ROLES, *POLICY_ROLES)
        if role not in valid_roles:
            entry.raise_field_error(
                "role", f"unknown role {role!r}: valid roles are {', '.join(valid_roles)}"
            )
        holder = self._parse_holder(entry)
        if holder == NO_ACCOUNT and role in (GOVERNOR, COMPLIANCE):
            entry.raise_field_error(
                "holder", f"the {role} role cannot be vacant: name its new holder"
            )
        self._check_account_exists(entry, "holder", holder, state)
        after_ms = 0
        if role == SUCCESSOR:
            days = (
                parse_whole_number(entry, "after_days", maximum=36_500)
                if "after_days" in entry.values
                else SUCCESSOR_AFTER_DAYS
            )
            if not days:
                entry.raise_field_error("after_days", "after_days must be at least 1")
            after_ms = days * DAY_MS
        elif "after_days" in entry.values:
            entry.raise_field_error("after_days", "after_days applies only to the successor role")
        replaces = setting_digest(state.roles.get(role))
        if (named := parse_named_keys(entry)) is not None:
            check_holder_keys(entry, holder, named, state)
            replaces = role_keys_digest(replaces, *named)
        return NewRole(role, holder, after_ms, replaces)

    def _parse_holder(self, entry: Entry) -> AccountId:
        if entry.values["holder"].lower() == VACANT and self._find_bank(VACANT) is None:
            return AccountId(NO_ACCOUNT)
        return self._parse_account_field(entry, "holder")

    def _check_account_exists(
        self, entry: Entry, name: str, account: AccountId, state: GovernanceState
    ) -> None:
        if state.accounts.get(account, account) is None:
            entry.raise_field_error(name, f"there is no account {account.hex()}")

    def _parse_amount_field(self, entry: Entry, name: str, asset: str, minimum_minor: int) -> int:
        text = entry.values[name]
        decimals = self._terms.decimals(asset)
        try:
            return parse_amount(
                normalize_amount(text, asset, decimals, self._decimal_sign), decimals, minimum_minor
            )
        except Refused as error:
            entry.raise_field_error(name, error.detail)

    def _parse_account_field(self, entry: Entry, name: str) -> AccountId:
        """Parse a field as an account id in hex, or as a participant's name that stands for its
        root account.
        """
        text = entry.values[name]
        bank = self._find_bank(text)
        if bank is not None:
            return self._terms.root_account(bank)
        try:
            return parse_account(text)
        except Refused:
            entry.raise_field_error(
                name,
                f"{text!r} is neither an account (40 hex digits) nor a participant: "
                f"{self._describe_participants()}",
            )

    def _find_bank(self, name: str) -> ParticipantId | None:
        matches = [
            participant.id
            for participant in self._banks
            if participant.name.casefold() == name.casefold()
        ]
        return matches[0] if len(matches) == 1 else None

    def _describe_participants(self) -> str:
        names = [participant.name for participant in self._banks]
        return (
            "the participants are "
            f"{', '.join(names[:12])}{' and others' if len(names) > 12 else ''}"
        )


def needs_policy_change(entry: Entry) -> bool:
    """Return whether an entry of a change file needs a `ChangePolicy` instead of a `Change`."""
    if SCORE_FIELDS & entry.values.keys():
        return True
    if entry.table == "role":
        values = entry.values
        return values["role"].lower() in POLICY_ROLES or values["holder"].lower() == VACANT
    return entry.table in ("rule", "bank_rule", "bank_role")


def check_tiers_stay_private(
    parts: ChangeParts, state: GovernanceState, limit_sets: Sequence[LimitSet] = ()
) -> None:
    """Raise `Refused` if a bank's feed would receive a tier of another bank's account."""
    # An account that the nodes did not disclose could belong to any bank.
    records = {tier.holder: state.accounts.get(tier.holder) for tier in parts.tiers}
    banks = {holder if record is None else record.participant for holder, record in records.items()}
    if len(banks) > 1:
        raise_line_error(
            0,
            "on a confidential network, each account's bank receives the whole change: use a "
            "separate file for each bank's accounts, and for each account that your token may not "
            "read",
        )
    if parts.tiers and (parts.limits or parts.assets or parts.roles or limit_sets):
        raise_line_error(
            0,
            "on a confidential network, every bank receives changes to limits, rules, assets and "
            "roles: move the [[account]] tables to a separate file",
        )


def find_required_signer(
    parts: ChangeParts,
    genesis: Genesis,
    state: GovernanceState,
    own_account: AccountId | None = None,
    limit_sets: Sequence[LimitSet] = (),
) -> AccountId:
    """Return the account that must sign a change. Raises `Refused` if no single account holds all
    the required roles.

    `own_account` is the caller's account. A successor who takes over as governor signs with
    their own account.
    """
    successor = state.roles.get(SUCCESSOR)
    assignments = [(role.role, role.holder) for role in parts.roles]
    if (
        own_account is not None
        and successor is not None
        and own_account == successor.holder
        and assignments == [(GOVERNOR, own_account)]
    ):
        return own_account  # the successor takes over as governor
    founder = Terms.of(genesis).root_account(genesis.governor)
    governor = AccountId(state.roles[GOVERNOR].holder) if GOVERNOR in state.roles else founder
    compliance = (
        AccountId(state.roles[COMPLIANCE].holder) if COMPLIANCE in state.roles else governor
    )
    added_assets = {asset.code for asset in parts.assets}
    limited_assets = {limit.asset for limit in parts.limits}
    limited_assets.update(limit_set.asset for limit_set in limit_sets)
    signers = set()
    if parts.tiers or limited_assets - added_assets:
        signers.add(compliance)
    if parts.roles or parts.assets or not signers:
        signers.add(governor)
    if len(signers) > 1:
        raise_line_error(
            0,
            "limits and tiers must be signed by the compliance role, and roles and new assets "
            "by the governor: split the file in two",
        )
    return signers.pop()


def check_no_duplicates(items: Sequence[tuple[Entry, str]]) -> None:
    """Raise `Refused` if two entries change the same item."""
    seen: dict[str, Entry] = {}
    for entry, name in items:
        first = seen.setdefault(name, entry)
        if first is not entry:
            entry.raise_field_error("", f"{name} already appears in line {first.lines.get('', 0)}")
