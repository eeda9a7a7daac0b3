"""Builds limit rows and bank roles from a change file, from protocol level 4.

    [[rule]]
    asset = "EUR"
    tier = 1
    measure = "amount sent"
    per = "month"
    scope = "customer"
    threshold = "2,500.00"
    action = "reject"

A table adds one row, or replaces the row with the same measure, period, scope and action. The other
rows of the set are kept. Measures, units and valid combinations come from the measure registry.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches
from itertools import permutations
from typing import Final, NamedTuple, TypeVar

from tallystick.contracts.aml.measures import MEASURES, row_fault
from tallystick.contracts.aml.measures.assessments import FRAUD_SCORE
from tallystick.contracts.aml.measures.definition import Measure
from tallystick.network.proofs.aml_findings import DECISIONS, Unit
from tallystick.network.proofs.control_records import set_digest
from tallystick.network.proofs.governance_records import (
    SCORE_WITHIN_MS_MAX,
    SCORES_OFF,
    Limit,
    ScoreRule,
    latest,
    replaced,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import NO_ACCOUNT, NewRole
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet, Period
from tallystick.wallet.core import change_description
from tallystick.wallet.core.change_description import GovernanceState, SetKey, row_text
from tallystick.wallet.core.change_file import Entry, refuse
from tallystick.wallet.core.change_plan import (
    SCORE_FIELDS,
    ChangePlanner,
    basis_points,
    check_once,
    score_limit,
    whole_number,
)
from tallystick.wallet.core.control_builder import BANK_ROLES

T = TypeVar("T")

WAIT_MS: Final = 200
"""How long nodes wait for an attestation if the table does not say."""

_ACTIONS: Final = {name.lower(): number for number, name in enumerate(DECISIONS)}
_ALLOW, _REPORT, _HOLD, _REJECT = _ACTIONS.values()
_PERIODS: Final = {each.name.lower(): each for each in Period}
_SCOPES: Final = {"account": False, "customer": True}
_SWITCH: Final = {"true": True, "false": False, "yes": True, "no": False}
_SYNONYMS: Final = {
    "one payment": "payment",
    "1 hour": "hour",
    "24 hours": "day",
    "7 days": "week",
    "31 days": "month",
    "hourly": "hour",
    "daily": "day",
    "weekly": "week",
    "monthly": "month",
    **{each.noun: each.name.replace("_", " ") for each in MEASURES.values()},
}
_MEASURES: Final = {each.name.replace("_", " "): each for each in MEASURES.values()}
_COUNT: Final = re.compile(r"([0-9]{1,18}|[0-9]{1,3}(?:[,' ’][0-9]{3}){1,5})(?: ?payments?)?")
_DURATION: Final = re.compile(r"([0-9]{1,6}) ?(ms|s)")
_BANK_TABLES: Final = ("bank_rule", "bank_role")


class _Edit(NamedTuple):
    entry: Entry
    row: LimitRow
    removes: bool = False


class RulePlanner(ChangePlanner):
    """Converts a change file to the parts of a `ChangePolicy`.

    The fraud score settings of a `[[limit]]` become a row, and rule R28 is turned off.
    """

    @property
    def for_bank(self) -> bool:
        """Whether the file is a bank's. Raises `Refused` if it also has tables of the network."""
        first, *others = self._entries
        for entry in others:
            if (entry.table in _BANK_TABLES) != (first.table in _BANK_TABLES):
                entry.fault(
                    "",
                    f"[[{entry.table}]] cannot be combined with [[{first.table}]], because a bank "
                    "and the network sign their own changes: split the file in two",
                )
        return first.table in _BANK_TABLES

    def set_keys(self) -> set[SetKey]:
        """Return the limit sets that the file changes. The caller must fetch their current rows."""
        return {key for entry in self._entries for key in self._keys(entry)}

    def limit_sets(self, now: GovernanceState) -> tuple[LimitSet, ...]:
        """Return each changed set with all of its rows. Raises `Refused` with the line number if a
        row is invalid, contradicts another, or does not fit.
        """
        entries: dict[SetKey, list[Entry]] = {}
        for entry in self._entries:
            for key in self._keys(entry):
                entries.setdefault(key, []).append(entry)
                if len(entries) > bounds.LIMIT_SETS_CHANGED_MAX:
                    entry.fault(
                        "",
                        f"a change can set the rules of at most {bounds.LIMIT_SETS_CHANGED_MAX} "
                        "tiers and accounts, counted per asset: split the file here",
                    )
        return tuple(self._set(key, entries[key], now) for key in sorted(entries))

    def bank_roles(self, now: GovernanceState) -> tuple[NewRole, ...]:
        """Return the bank roles that the file assigns. `now.roles` must hold the bank's roles."""
        found = []
        for entry in self._of("bank_role"):
            role = _choice(entry, "role", {each.replace("-", " "): each for each in BANK_ROLES})
            holder = self._holder(entry)
            self._check_there(entry, "holder", holder, now)
            found.append((entry, NewRole(role, holder, 0, replaced(now.roles.get(role)))))
        check_once([(entry, f"role {each.role}") for entry, each in found])
        return tuple(sorted((each for _, each in found), key=lambda each: each.role))

    def _score_limit(self, entry: Entry, before: Limit | None) -> int | None:
        return None if before is None or before.limit_minor == SCORES_OFF else SCORES_OFF

    def _keys(self, entry: Entry) -> Iterator[SetKey]:
        given = entry.values
        if "measure" not in given and not SCORE_FIELDS & given.keys():
            return
        asset = self._known_asset(entry)
        if ("tier" in given) == ("account" in given):
            entry.fault("", f"[[{entry.table}]] needs either tier or account")
        if "account" in given:
            yield asset, 0, self._account(entry, "account")
        elif given["tier"].lower() == "all" and entry.table != "limit":
            yield from ((asset, tier, NO_ACCOUNT) for tier in range(4))
        else:
            yield asset, whole_number(entry, "tier", 3), NO_ACCOUNT

    def _set(self, key: SetKey, entries: Sequence[Entry], now: GovernanceState) -> LimitSet:
        stored = now.limit_sets.get(key)
        rows = {_identity(row): row for row in (() if stored is None else stored.rows)}
        edits: list[_Edit] = []
        for entry in entries:
            if entry.table == "limit":
                edits += _score_edits(entry, key, tuple(rows.values()), now)
            else:
                edits.append(self._edit(entry, key[0]))
        added = [each for each in edits if not each.removes]
        self._check_consistent(added, key[0])
        for entry, row, _ in (each for each in edits if each.removes):
            if rows.pop(_identity(row), None) is None:
                entry.fault(
                    "remove",
                    "there is no rule with this measure, period, scope and action to remove; "
                    "`tallystick controls rules` lists the current rules",
                )
        for entry, row, _ in added:
            rows[_identity(row)] = row
            if len(rows) > bounds.LIMIT_ROWS_MAX:
                entry.fault(
                    "",
                    f"a tier or account can have at most {bounds.LIMIT_ROWS_MAX} rules per asset, "
                    "including those already on the ledger: remove one",
                )
        asset, tier, holder = key
        return LimitSet(asset, tier, AccountId(holder), tuple(rows.values()), set_digest(stored))

    def _edit(self, entry: Entry, asset: str) -> _Edit:
        given, measure = entry.values, _choice(entry, "measure", _MEASURES)
        removes = _choice(entry, "remove", _SWITCH, False)
        if len(measure.periods) > 1 and "per" not in given:
            periods = ", ".join(each.name.lower() for each in measure.periods)
            entry.fault("", f"a rule on the {measure.noun} needs per ({periods})")
        if measure.attested and not removes and "if_missing" not in given:
            entry.fault(
                "",
                f"a rule on a {measure.noun} needs if_missing ({', '.join(_ACTIONS)}), which "
                "applies if the service does not answer",
            )
        row = LimitRow(
            measure.number,
            int(_choice(entry, "per", _PERIODS, Period.PAYMENT)),
            _choice(entry, "scope", _SCOPES, False),
            0 if removes else self._threshold(entry, measure, asset),
            _choice(entry, "action", {k: v for k, v in _ACTIONS.items() if v != _ALLOW}),
            _choice(entry, "if_missing", _ACTIONS, _ALLOW),
            _wait_ms(entry) if "wait" in given else WAIT_MS * measure.attested,
            _choice(entry, "visible", _SWITCH, False),
        )
        if (fault := row_fault(row)) is not None:
            entry.fault("", fault)
        return _Edit(entry, row, removes)

    def _threshold(self, entry: Entry, measure: Measure, asset: str) -> int:
        if not measure.threshold_max:
            if "threshold" in entry.values:
                entry.fault("threshold", f"a rule on a {measure.noun} has no threshold: remove it")
            return 0
        if "threshold" not in entry.values:
            entry.fault("", f"a rule on the {measure.noun} needs threshold")
        if measure.unit is Unit.MINOR:
            return self._minor(entry, "threshold", asset, 0)
        if measure.unit is Unit.BASIS_POINTS:
            return basis_points(entry, "threshold")
        text = entry.values["threshold"]
        count = _COUNT.fullmatch(" ".join(text.lower().split()))
        if count is None:
            entry.fault("threshold", f"the {measure.noun} must be a whole number, not {text!r}")
        return int(re.sub("[^0-9]", "", count[1]))

    def _check_consistent(self, edits: Sequence[_Edit], asset: str) -> None:
        """Refuse a row that the file repeats, or that can never decide a payment."""
        seen: dict[object, Entry] = {}
        for entry, row, _ in edits:
            first = seen.setdefault(_identity(row), entry)
            if first is not entry:
                entry.fault("", f"this rule already appears in line {first.lines.get('', 0)}")
        for (entry, row, _), (other, stricter, _) in permutations(edits, 2):
            if _is_shadowed(row, stricter):
                mine, theirs = (row_text(each, asset, self._terms) for each in (row, stricter))
                refuse(
                    entry.lines.get("threshold", 0),
                    f'"{mine}" can never apply, because line {other.lines.get("", 0)} says '
                    f'"{theirs}": correct one of them',
                )


def _identity(row: LimitRow) -> tuple[int, int, bool, int]:
    """Return what a later row must share to replace this one. A measure without a threshold has
    only one action.
    """
    measure = MEASURES.get(row.measure)
    has_levels = measure is None or measure.threshold_max > 0
    return row.measure, row.period, row.per_customer, row.action if has_levels else 0


def _is_shadowed(row: LimitRow, other: LimitRow) -> bool:
    """Return whether `other` always triggers first, with an action that is at least as severe."""
    covers = other.period >= row.period and other.per_customer >= row.per_customer
    if row.measure != other.measure or not covers or other.action < row.action:
        return False
    if row.visible and not other.visible:  # a published limit above a confidential one
        return False
    is_equal = other.threshold == row.threshold
    return other.threshold < row.threshold or (is_equal and other.action > row.action)


def _score_edits(
    entry: Entry, key: SetKey, rows: Sequence[LimitRow], now: GovernanceState
) -> Iterator[_Edit]:
    """Yield the edits for the fraud score settings of a `[[limit]]`.

    Omitted settings keep their values from the current row, or else from rule R28. A row that
    rejects is kept, unless scoring is turned off.
    """
    if "from_block" in entry.values and whole_number(entry, "from_block", 2**63) > now.height + 1:
        entry.fault("from_block", "fraud score settings apply immediately: remove from_block")
    scored = [each for each in rows if each.measure == FRAUD_SCORE.number]
    current = max((r for r in scored if r.action != _REJECT), key=lambda r: r.action, default=None)
    older = latest(now.limits).get((change_description.FRAUD_SCORE, key[0], key[1]))
    standing = None if older is None else older.limit_minor
    if current is not None:
        holds = current.action == _HOLD, current.if_missing == _HOLD
        wait_ms = min(current.wait_ms, SCORE_WITHIN_MS_MAX)
        standing = ScoreRule(current.threshold, *holds, wait_ms).limit
        yield _Edit(entry, current, removes=True)
    rule = ScoreRule.of(score_limit(entry, standing))
    if rule is None:
        yield from (_Edit(entry, each, True) for each in scored if each is not current)
        return
    if_missing, wait_ms = _HOLD if rule.none_waits else _ALLOW, rule.within_ms
    if current is not None:
        if_missing = if_missing if "no_score" in entry.values else current.if_missing
        wait_ms = wait_ms if "score_within" in entry.values else current.wait_ms
    action = _HOLD if rule.high_waits else _REPORT
    row = LimitRow(FRAUD_SCORE.number, 0, False, rule.high_points, action, if_missing, wait_ms)
    yield _Edit(entry, row)


def _choice(entry: Entry, name: str, choices: Mapping[str, T], default: T | None = None) -> T:
    """Parse a field as one of `choices`, ignoring letter case and how words are joined."""
    if name not in entry.values and default is not None:
        return default
    text = entry.values[name]
    words = " ".join(re.split(r"[\s_-]+", text.lower()))
    words = _SYNONYMS.get(words, words)
    if words not in choices:
        near = get_close_matches(
            words, [*choices, *(k for k in _SYNONYMS if _SYNONYMS[k] in choices)], 1
        )
        meant = f" (did you mean {near[0]}?)" if near else ""
        entry.fault(name, f"{name} must be one of {', '.join(choices)}, not {text!r}{meant}")
    return choices[words]


def _wait_ms(entry: Entry) -> int:
    text, most = entry.values["wait"], bounds.ASSESSMENT_WAIT_MS_MAX
    found = _DURATION.fullmatch(" ".join(text.lower().split()))
    wait_ms = most + 1 if found is None else int(found[1]) * (1_000 if found[2] == "s" else 1)
    if wait_ms > most:
        entry.fault("wait", f"wait must be 0 ms to {most} ms, such as 200 ms, not {text!r}")
    return wait_ms
