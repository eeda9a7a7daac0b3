"""Builds limit rows and bank roles from a change file.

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

from tallystick.contracts.aml.measures import MEASURES, find_row_error
from tallystick.contracts.aml.measures.assessments import FRAUD_SCORE
from tallystick.contracts.aml.measures.definition import Measure
from tallystick.network.proofs.aml_findings import DECISIONS, Unit
from tallystick.network.proofs.control_records import limit_set_digest
from tallystick.network.proofs.governance_records import (
    SCORE_WITHIN_MS_MAX,
    ScoreRule,
    latest_limits,
    setting_digest,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import NO_ACCOUNT, NewRole
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet, Period
from tallystick.wallet.core import change_description
from tallystick.wallet.core.change_description import GovernanceState, SetKey, format_limit_row
from tallystick.wallet.core.change_file import Entry, parse_whole_number, raise_line_error
from tallystick.wallet.core.change_plan import (
    SCORE_FIELDS,
    ChangePlanner,
    check_no_duplicates,
    encode_score_rule,
    parse_basis_points,
)
from tallystick.wallet.core.control_builder import BANK_ROLES

T = TypeVar("T")

WAIT_MS: Final = 200
"""How long nodes wait for an attestation if the table does not say."""

_ACTIONS: Final = {name.lower(): number for number, name in enumerate(DECISIONS)}
_ALLOW, _REPORT, _HOLD, _REJECT = _ACTIONS.values()
_PERIODS: Final = {period.name.lower(): period for period in Period}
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
    **{measure.noun: measure.name.replace("_", " ") for measure in MEASURES.values()},
}
_MEASURES: Final = {measure.name.replace("_", " "): measure for measure in MEASURES.values()}
_COUNT: Final = re.compile(r"([0-9]{1,18}|[0-9]{1,3}(?:[,' ’][0-9]{3}){1,5})(?: ?payments?)?")
_DURATION: Final = re.compile(r"([0-9]{1,6}) ?(ms|s)")
_BANK_TABLES: Final = ("bank_rule", "bank_role")


class _RowEdit(NamedTuple):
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
        first_entry, *other_entries = self._entries
        for entry in other_entries:
            if (entry.table in _BANK_TABLES) != (first_entry.table in _BANK_TABLES):
                entry.raise_field_error(
                    "",
                    f"[[{entry.table}]] cannot be combined with [[{first_entry.table}]], because a bank "
                    "and the network sign their own changes: split the file in two",
                )
        return first_entry.table in _BANK_TABLES

    def changed_set_keys(self) -> set[SetKey]:
        """Return the limit sets that the file changes. The caller must fetch their current rows."""
        return {key for entry in self._entries for key in self._iter_set_keys(entry)}

    def build_limit_sets(self, state: GovernanceState) -> tuple[LimitSet, ...]:
        """Return each changed set with all of its rows. Raises `Refused` with the line number if a
        row is invalid, contradicts another, or does not fit.
        """
        entries_by_key: dict[SetKey, list[Entry]] = {}
        for entry in self._entries:
            for key in self._iter_set_keys(entry):
                entries_by_key.setdefault(key, []).append(entry)
                if len(entries_by_key) > bounds.LIMIT_SETS_CHANGED_MAX:
                    entry.raise_field_error(
                        "",
                        f"a change can set the rules of at most {bounds.LIMIT_SETS_CHANGED_MAX} "
                        "tiers and accounts, counted per asset: split the file here",
                    )
        return tuple(
            self._build_limit_set(key, entries_by_key[key], state) for key in sorted(entries_by_key)
        )

    def build_bank_roles(self, state: GovernanceState) -> tuple[NewRole, ...]:
        """Return the bank roles that the file assigns. `state.roles` must hold the bank's roles."""
        role_choices = {name.replace("-", " "): name for name in BANK_ROLES}
        assignments = []
        for entry in self._entries_in_table("bank_role"):
            role = _parse_choice(entry, "role", role_choices)
            holder = self._parse_holder(entry)
            self._check_account_exists(entry, "holder", holder, state)
            replaced_digest = setting_digest(state.roles.get(role))
            assignments.append((entry, NewRole(role, holder, after_ms=0, replaces=replaced_digest)))
        check_no_duplicates([(entry, f"role {new_role.role}") for entry, new_role in assignments])
        new_roles = [new_role for _, new_role in assignments]
        return tuple(sorted(new_roles, key=lambda new_role: new_role.role))

    def _iter_set_keys(self, entry: Entry) -> Iterator[SetKey]:
        values = entry.values
        if "measure" not in values and not SCORE_FIELDS & values.keys():
            return
        asset = self._parse_known_asset(entry)
        if ("tier" in values) == ("account" in values):
            entry.raise_field_error("", f"[[{entry.table}]] needs either tier or account")
        if "account" in values:
            yield asset, 0, self._parse_account_field(entry, "account")
        elif values["tier"].lower() == "all" and entry.table != "limit":
            yield from ((asset, tier, NO_ACCOUNT) for tier in range(4))
        else:
            yield asset, parse_whole_number(entry, "tier", 3), NO_ACCOUNT

    def _build_limit_set(
        self, key: SetKey, entries: Sequence[Entry], state: GovernanceState
    ) -> LimitSet:
        """Apply the entries to a stored limit set: first the removals, then the additions."""
        asset, tier, holder = key
        stored_set = state.limit_sets.get(key)
        stored_rows = () if stored_set is None else stored_set.rows
        rows = {_row_identity(row): row for row in stored_rows}
        edits: list[_RowEdit] = []
        for entry in entries:
            if entry.table == "limit":
                edits += _build_score_edits(entry, key, tuple(rows.values()), state)
            else:
                edits.append(self._parse_edit(entry, asset))
        additions = [edit for edit in edits if not edit.removes]
        removals = [edit for edit in edits if edit.removes]
        self._check_consistent(additions, asset)
        for entry, row, _ in removals:
            if rows.pop(_row_identity(row), None) is None:
                entry.raise_field_error(
                    "remove",
                    "there is no rule with this measure, period, scope and action to remove; "
                    "`tallystick controls rules` lists the current rules",
                )
        for entry, row, _ in additions:
            rows[_row_identity(row)] = row
            if len(rows) > bounds.LIMIT_ROWS_MAX:
                entry.raise_field_error(
                    "",
                    f"a tier or account can have at most {bounds.LIMIT_ROWS_MAX} rules per asset, "
                    "including those already on the ledger: remove one",
                )
        return LimitSet(
            asset, tier, AccountId(holder), tuple(rows.values()), limit_set_digest(stored_set)
        )

    def _parse_edit(self, entry: Entry, asset: str) -> _RowEdit:
        """Parse a rule's table into the row that it adds or removes."""
        values = entry.values
        measure = _parse_choice(entry, "measure", _MEASURES)
        removes = _parse_choice(entry, "remove", _SWITCH, default=False)
        if len(measure.periods) > 1 and "per" not in values:
            periods = ", ".join(period.name.lower() for period in measure.periods)
            entry.raise_field_error("", f"a rule on the {measure.noun} needs per ({periods})")
        if measure.attested and not removes and "if_missing" not in values:
            entry.raise_field_error(
                "",
                f"a rule on a {measure.noun} needs if_missing ({', '.join(_ACTIONS)}), which "
                "applies if the service does not answer",
            )
        action_choices = {name: number for name, number in _ACTIONS.items() if number != _ALLOW}
        default_wait_ms = WAIT_MS if measure.attested else 0
        row = LimitRow(
            measure=measure.number,
            period=int(_parse_choice(entry, "per", _PERIODS, default=Period.PAYMENT)),
            per_customer=_parse_choice(entry, "scope", _SCOPES, default=False),
            threshold=0 if removes else self._parse_threshold(entry, measure, asset),
            action=_parse_choice(entry, "action", action_choices),
            if_missing=_parse_choice(entry, "if_missing", _ACTIONS, default=_ALLOW),
            wait_ms=_parse_wait_ms(entry) if "wait" in values else default_wait_ms,
            visible=_parse_choice(entry, "visible", _SWITCH, default=False),
        )
        if (error := find_row_error(row)) is not None:
            entry.raise_field_error("", error)
        return _RowEdit(entry, row, removes)

    def _parse_threshold(self, entry: Entry, measure: Measure, asset: str) -> int:
        """Parse a rule's threshold in the measure's unit. Return 0 if the measure has none."""
        if not measure.threshold_max:
            if "threshold" in entry.values:
                entry.raise_field_error(
                    "threshold", f"a rule on a {measure.noun} has no threshold: remove it"
                )
            return 0
        if "threshold" not in entry.values:
            entry.raise_field_error("", f"a rule on the {measure.noun} needs threshold")
        if measure.unit is Unit.MINOR:
            return self._parse_amount_field(entry, "threshold", asset, minimum_minor=0)
        if measure.unit is Unit.BASIS_POINTS:
            return parse_basis_points(entry, "threshold")
        text = entry.values["threshold"]
        match = _COUNT.fullmatch(" ".join(text.lower().split()))
        if match is None:
            entry.raise_field_error(
                "threshold", f"the {measure.noun} must be a whole number, not {text!r}"
            )
        return int(re.sub("[^0-9]", "", match[1]))

    def _check_consistent(self, edits: Sequence[_RowEdit], asset: str) -> None:
        """Refuse a row that the file repeats, or that can never decide a payment."""
        first_entries: dict[object, Entry] = {}
        for entry, row, _ in edits:
            first_entry = first_entries.setdefault(_row_identity(row), entry)
            if first_entry is not entry:
                entry.raise_field_error(
                    "", f"this rule already appears in line {first_entry.lines.get('', 0)}"
                )
        for edit, other_edit in permutations(edits, 2):
            if _is_shadowed(edit.row, other_edit.row):
                shadowed_text = format_limit_row(edit.row, asset, self._terms)
                stricter_text = format_limit_row(other_edit.row, asset, self._terms)
                stricter_line = other_edit.entry.lines.get("", 0)
                raise_line_error(
                    edit.entry.lines.get("threshold", 0),
                    f'"{shadowed_text}" can never apply, because line {stricter_line} says '
                    f'"{stricter_text}": correct one of them',
                )


def _row_identity(row: LimitRow) -> tuple[int, int, bool, int]:
    """Return what a later row must share to replace this one. A measure without a threshold has
    only one action.
    """
    measure = MEASURES.get(row.measure)
    has_threshold = measure is None or measure.threshold_max > 0
    return row.measure, row.period, row.per_customer, row.action if has_threshold else 0


def _is_shadowed(row: LimitRow, other: LimitRow) -> bool:
    """Return whether `other` always triggers first, with an action that is at least as severe."""
    covers = other.period >= row.period and other.per_customer >= row.per_customer
    if row.measure != other.measure or not covers or other.action < row.action:
        return False
    if row.visible and not other.visible:  # a published limit above a confidential one
        return False
    is_equal = other.threshold == row.threshold
    return other.threshold < row.threshold or (is_equal and other.action > row.action)


def _build_score_edits(
    entry: Entry, key: SetKey, rows: Sequence[LimitRow], state: GovernanceState
) -> Iterator[_RowEdit]:
    """Yield the edits for the fraud score settings of a `[[limit]]`.

    Omitted settings keep their values from the current row, or else from rule R28. A row that
    rejects is kept, unless scoring is turned off.
    """
    if (
        "from_block" in entry.values
        and parse_whole_number(entry, "from_block", 2**63) > state.height + 1
    ):
        entry.raise_field_error(
            "from_block", "fraud score settings apply immediately: remove from_block"
        )
    score_rows = [score_row for score_row in rows if score_row.measure == FRAUD_SCORE.number]
    current_row = max(
        (candidate for candidate in score_rows if candidate.action != _REJECT),
        key=lambda candidate: candidate.action,
        default=None,
    )
    asset, tier, _ = key
    legacy_limit = latest_limits(state.limits).get((change_description.FRAUD_SCORE, asset, tier))
    current_limit = None if legacy_limit is None else legacy_limit.limit_minor
    if current_row is not None:
        current_rule = ScoreRule(
            high_points=current_row.threshold,
            high_waits=current_row.action == _HOLD,
            none_waits=current_row.if_missing == _HOLD,
            within_ms=min(current_row.wait_ms, SCORE_WITHIN_MS_MAX),
        )
        current_limit = current_rule.limit
        yield _RowEdit(entry, current_row, removes=True)
    rule = ScoreRule.from_limit(encode_score_rule(entry, current_limit))
    if rule is None:
        for score_row in score_rows:
            if score_row is not current_row:
                yield _RowEdit(entry, score_row, removes=True)
        return
    if_missing = _HOLD if rule.none_waits else _ALLOW
    wait_ms = rule.within_ms
    if current_row is not None:
        if "no_score" not in entry.values:
            if_missing = current_row.if_missing
        if "score_within" not in entry.values:
            wait_ms = current_row.wait_ms
    action = _HOLD if rule.high_waits else _REPORT
    row = LimitRow(
        measure=FRAUD_SCORE.number,
        period=0,
        per_customer=False,
        threshold=rule.high_points,
        action=action,
        if_missing=if_missing,
        wait_ms=wait_ms,
    )
    yield _RowEdit(entry, row)


def _parse_choice(entry: Entry, name: str, choices: Mapping[str, T], default: T | None = None) -> T:
    """Parse a field as one of `choices`, ignoring letter case and how words are joined."""
    if name not in entry.values and default is not None:
        return default
    text = entry.values[name]
    choice = " ".join(re.split(r"[\s_-]+", text.lower()))
    choice = _SYNONYMS.get(choice, choice)
    if choice not in choices:
        synonyms = [synonym for synonym, target in _SYNONYMS.items() if target in choices]
        suggestions = get_close_matches(choice, [*choices, *synonyms], n=1)
        hint = f" (did you mean {suggestions[0]}?)" if suggestions else ""
        entry.raise_field_error(
            name, f"{name} must be one of {', '.join(choices)}, not {text!r}{hint}"
        )
    return choices[choice]


def _parse_wait_ms(entry: Entry) -> int:
    text, wait_ms_max = entry.values["wait"], bounds.ASSESSMENT_WAIT_MS_MAX
    match = _DURATION.fullmatch(" ".join(text.lower().split()))
    wait_ms = None
    if match is not None:
        unit_ms = 1_000 if match[2] == "s" else 1
        wait_ms = int(match[1]) * unit_ms
    if wait_ms is None or wait_ms > wait_ms_max:
        entry.raise_field_error(
            "wait", f"wait must be 0 ms to {wait_ms_max} ms, such as 200 ms, not {text!r}"
        )
    return wait_ms
