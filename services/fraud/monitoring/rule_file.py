"""Parses a bank's rule file, and reports all its errors with line numbers and suggestions.

    bank = 2

    [[rule]]
    name = "large-payment-to-new-payee"
    asset = "USD"
    when = ["amount >= 2,500.00", "pair_age < 3 days"]

A rule that can never match is an error too, because it would look like a working control.
"""

import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from typing import Any, Final, get_args

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import asset_decimals
from tallystick.services.fraud.monitoring.quantities import (
    Asset,
    Unit,
    format_quantity,
    parse_quantity,
)
from tallystick.services.fraud.monitoring.rules import (
    COMPARISONS,
    IS_UNKNOWN,
    Action,
    Condition,
    Rule,
    RuleSet,
    Scope,
)
from tallystick.services.fraud.monitoring.variables import VARIABLES, Direction
from tallystick.services.fraud.payment_record import CustomerKind
from tallystick.wallet.core.change_file import FILE_BYTES_MAX, iter_table_lines, read_toml

RULES_MAX: Final = 100
"""Maximum number of rules per bank. Each is evaluated for every payment of that bank."""
CONDITIONS_MAX: Final = 16
DESCRIPTION_MAX: Final = 500

_FIELDS: Final = (
    "name",
    "description",
    "enabled",
    "direction",
    "customer",
    "counterparty",
    "asset",
    "tier",
    "exempt",
    "when",
    "action",
)
_KINDS: Final = {kind.name.lower(): kind for kind in CustomerKind}
_NAME: Final = re.compile(r"\w[\w .-]{0,63}")
_ASSET: Final = re.compile(r"[A-Z0-9]{1,12}")
_ACCOUNT: Final = re.compile(r"(?:0x)?([0-9a-f]{40})")
_CONDITION: Final = re.compile(r"(\w+)\s*(?:(is\s+unknown)|([<>=!≤≥]+)\s*(.+))", re.IGNORECASE)
_SPELLINGS: Final = {"≥": ">=", "=>": ">=", "≤": "<=", "=<": "<=", "==": "="}


class RuleFileError(OperationalError):
    """Raised when a rule file is invalid. `errors` has one message per problem."""

    def __init__(self, source: str, errors: list[str]) -> None:
        self.errors = [f"{source}: {error}" for error in errors]
        super().__init__("\n".join(self.errors))


def parse_rules(content: bytes, source: str, decimals: Mapping[str, int]) -> RuleSet:
    """Parse and validate a rule file.

    Args:
        content: The file's bytes.
        source: The file's name, for error messages.
        decimals: The decimal places of the genesis assets. Other assets follow ISO 4217.

    Raises:
        RuleFileError: The file is invalid.
    """
    if len(content) > FILE_BYTES_MAX:
        raise RuleFileError(source, [f"the file is larger than {FILE_BYTES_MAX:,} bytes"])
    try:
        document, text = read_toml(content)
    except Refused as error:
        raise RuleFileError(source, [error.detail + _syntax_hint(error.detail)]) from None
    errors: list[tuple[int, str]] = []
    tables = list(iter_table_lines(text))
    lines = text.split("\n")
    # Line numbers for error messages. The empty key stands for a table's header.
    _, root_key_lines = tables[0]
    first_header_lines = {name: key_lines[""] for name, key_lines in reversed(tables)}
    top_level_lines = first_header_lines | root_key_lines
    rule_tables = _extract_rule_tables(document, top_level_lines, errors)
    rule_key_lines = [key_lines for name, key_lines in tables if name == "rule"]
    rules = []
    seen_names: set[str] = set()
    for index, rule_table in enumerate(rule_tables):
        field_lines = (
            rule_key_lines[index]
            if index < len(rule_key_lines)
            else {"": top_level_lines.get("rule", 0)}
        )
        reader = _RuleReader(rule_table, field_lines, lines, errors)
        rule = reader.parse_rule(decimals)
        if rule.name and rule.name.casefold() in seen_names:
            reader.record_error("name", f"another rule is already named {rule.name!r}; rename one")
        seen_names.add(rule.name.casefold())
        if rule_table.get("enabled", True):
            rules.append(rule)
    if errors:
        errors.sort(key=lambda error: error[0])
        messages = [
            f"line {line_number}: {message}" if line_number else message
            for line_number, message in errors
        ]
        raise RuleFileError(source, messages)
    return RuleSet(int(document["bank"]), tuple(rules))


def _extract_rule_tables(
    document: Mapping[str, Any], top_level_lines: Mapping[str, int], errors: list[tuple[int, str]]
) -> list[dict[str, Any]]:
    """Check the top level of the file, and return its `[[rule]]` tables."""

    def record_error(key: str, message: str) -> None:
        errors.append((top_level_lines.get(key, 0), message))

    for name in document:
        if name in _FIELDS:
            record_error(name, f"{name} belongs below a [[rule]] header")
        elif name not in ("bank", "rule"):
            hint = _format_suggestion(name, ("bank", "rule"))
            record_error(name, f"unknown setting or table {name!r}{hint}")
    if not re.fullmatch(r"[0-9]{1,10}", str(document.get("bank"))):
        record_error("bank", "the file must start with your bank's number, such as bank = 2")
    rule_tables = document.get("rule", [])
    if not isinstance(rule_tables, list) or not all(
        isinstance(table, dict) for table in rule_tables
    ):
        record_error("rule", "start each rule with [[rule]], in double brackets")
        return []
    if len(rule_tables) > RULES_MAX:
        errors.append((0, f"the file has {len(rule_tables)} rules, but the limit is {RULES_MAX}"))
        return []
    return rule_tables


class _RuleReader:
    """Converts one `[[rule]]` table. After an error it continues with a placeholder value."""

    def __init__(
        self,
        row: Mapping[str, Any],
        field_lines: Mapping[str, int],
        lines: list[str],
        errors: list[tuple[int, str]],
    ) -> None:
        self._row = row
        self._field_lines = field_lines
        self._lines = lines
        self._errors = errors

    def record_error(self, field: str, message: str, quoted: str = "") -> None:
        """Record an error at the field's line, or at the later line that contains `quoted`."""
        first_line = self._field_lines.get(field) or self._field_lines[""]
        matching_lines = (
            number
            for number, line in enumerate(self._lines[first_line - 1 :], first_line)
            if quoted in line and not line.lstrip().startswith("#")
        )
        self._errors.append(
            (next(matching_lines, first_line) if quoted and first_line else first_line, message)
        )

    def parse_rule(self, decimals: Mapping[str, int]) -> Rule:
        """Return the rule, which is usable only if no error was recorded."""
        for field in self._row:
            if field == "bank":
                self.record_error(
                    field, "bank applies to the whole file; move it above the first rule"
                )
            elif field not in _FIELDS:
                self.record_error(
                    field, f"unknown field {field!r}{_format_suggestion(field, _FIELDS)}"
                )
        name = self._row.get("name")
        description = self._row.get("description", "")
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            hint = 'of up to 64 letters, digits, spaces and hyphens, such as name = "fan-in"'
            self.record_error("name", f"the rule needs a name {hint}")
            name = ""
        if not isinstance(description, str) or len(description) > DESCRIPTION_MAX:
            self.record_error(
                "description", f"description must be text of up to {DESCRIPTION_MAX} characters"
            )
        if not isinstance(self._row.get("enabled", True), bool):
            self.record_error("enabled", "enabled must be true or false, without quotation marks")
        scope = self._parse_scope()
        action: Action = self._read_choice("action", get_args(Action))
        if action == "hold" and scope.direction == "incoming":
            hint = 'only the payer\'s bank can hold a payment; use action = "alert"'
            self.record_error("action", f"an incoming payment cannot be held: {hint}")
        code = next(iter(scope.assets)) if len(scope.assets) == 1 else ""
        asset = Asset(code, decimals.get(code, asset_decimals(code)))
        conditions = self._parse_conditions(scope.direction, asset)
        return Rule(name, scope, conditions, action, " ".join(str(description).split()), asset)

    def _parse_scope(self) -> Scope:
        assets = [code.upper() for code in self._read_strings("asset")]
        for code in assets:
            if not _ASSET.fullmatch(code):
                self.record_error(
                    "asset", f'{code!r} is not an asset code; write a code such as "USD"'
                )
        exempt_accounts = set()
        for account in self._read_strings("exempt"):
            if match := _ACCOUNT.fullmatch(account.lower()):
                exempt_accounts.add(bytes.fromhex(match[1]))
            else:
                self.record_error(
                    "exempt", f"{account!r} is not an account id of 40 hex digits", account
                )
        return Scope(
            direction=self._read_choice("direction", get_args(Direction)),
            assets=frozenset(assets),
            customers=frozenset(_KINDS[kind] for kind in self._read_choices("customer", _KINDS)),
            counterparties=frozenset(
                _KINDS[kind] for kind in self._read_choices("counterparty", _KINDS)
            ),
            tiers=frozenset(map(int, self._read_choices("tier", ("0", "1", "2", "3")))),
            exempt=frozenset(exempt_accounts),
        )

    def _read_strings(self, field: str) -> list[str]:
        """Return a field's values as text. A single value counts as a list of one."""
        raw = self._row.get(field, [])
        values = raw if isinstance(raw, list) else [raw]
        if not all(type(value) in (str, int) for value in values):
            self.record_error(field, f"{field} must be quoted text, or a list of quoted texts")
            return []
        if field in self._row and not values and field != "exempt":
            self.record_error(field, f"{field} is an empty list; add a value")
        return [str(value).strip() for value in values]

    def _read_choices(self, field: str, allowed: Collection[str]) -> list[str]:
        values = [value.lower() for value in self._read_strings(field)]
        for value in values:
            if value not in allowed:
                self.record_error(
                    field, f"{field} cannot be {value!r}{_format_suggestion(value, allowed)}"
                )
        return [value for value in values if value in allowed]

    def _read_choice(self, field: str, allowed: tuple[str, ...]) -> Any:
        """Return the field's only value. The default is the first allowed value."""
        values = self._read_choices(field, allowed)
        if len(values) > 1:
            self.record_error(field, f"a rule has only one {field}; write a separate rule for each")
        return values[0] if values else allowed[0]

    def _parse_conditions(self, direction: Direction, asset: Asset) -> tuple[Condition, ...]:
        if "when" not in self._row:
            self.record_error(
                "", 'the rule needs conditions, such as when = ["amount >= 2,500.00"]'
            )
        texts = self._read_strings("when")
        if len(texts) > CONDITIONS_MAX:
            self.record_error("when", f"a rule can have at most {CONDITIONS_MAX} conditions")
            return ()
        conditions: list[Condition] = []
        for text in texts:
            try:
                conditions.append(_parse_condition(text, direction, asset))
                _check_satisfiable(conditions, asset)
            except ValueError as error:
                self.record_error("when", str(error), text)
        variables = {condition.variable for condition in conditions}
        band_variables = sorted(name for name in variables if name.startswith("in_band_"))
        are_all_parsed = len(conditions) == len(texts)
        if band_variables and "amount" not in variables and are_all_parsed:
            reason = (
                "counts payments that meet the rule's conditions on amount; add such a condition"
            )
            self.record_error("when", f"{band_variables[0]} {reason}", band_variables[0])
        return tuple(conditions)


def _parse_condition(text: str, direction: Direction, asset: Asset) -> Condition:
    """Parse one condition. Raise `ValueError` with advice if it is invalid."""
    if re.search(r"\s(and|or)\s|&&|\|\|", text, re.IGNORECASE):
        raise ValueError(
            f"{text!r} combines conditions; list each one separately in `when`, and write a "
            "separate rule for an alternative"
        )
    match = _CONDITION.fullmatch(" ".join(text.split()))
    if match is None:
        raise ValueError(
            f"{text!r} is not a condition; write a variable, an operator and a value, "
            'such as "pair_age < 3 days"'
        )
    name_text, unknown_clause, operator_text, value_text = match.group(1, 2, 3, 4)
    name = name_text.lower()
    if (variable := VARIABLES.get(name)) is None:
        suggestions = " or ".join(get_close_matches(name, VARIABLES, 2))
        hint = f" (did you mean {suggestions}?)" if suggestions else ""
        raise ValueError(
            f"unknown variable {name!r}{hint}; `tallystick fraud rules variables` lists them all"
        )
    if variable.is_outgoing_only and direction == "incoming":
        raise ValueError(f'{name} is available only in rules with direction = "outgoing"')
    if unknown_clause:
        return Condition(name, IS_UNKNOWN)
    operator = _SPELLINGS.get(operator_text, operator_text)
    if operator not in COMPARISONS:
        raise ValueError(f"unknown operator {operator!r}; use one of {', '.join(COMPARISONS)}")
    if variable.unit is Unit.AMOUNT and not asset.code:
        raise ValueError(
            f'{name} is an amount, so the rule needs exactly one asset, such as asset = "USD"'
        )
    return Condition(name, operator, parse_quantity(value_text, variable.unit, asset))


def _check_satisfiable(conditions: list[Condition], asset: Asset) -> None:
    """Raise `ValueError` if no value meets all conditions on the last condition's variable."""
    name = conditions[-1].variable
    variable = VARIABLES[name]
    constraints = [condition for condition in conditions if condition.variable == name]
    # The conditions define an interval, so one of its end points meets them if any value does.
    candidates = {condition.threshold + step for condition in constraints for step in (-1, 0, 1)}
    solutions = [
        value for value in candidates if all(condition.matches(value) for condition in constraints)
    ]
    if not solutions:
        raise ValueError(f"no value of {name} meets its conditions, so the rule can never match")
    if variable.maximum is not None and min(solutions) > variable.maximum:
        maximum_text = format_quantity(variable.maximum, variable.unit, asset)
        raise ValueError(f"{name} is measured only up to {maximum_text}; lower the threshold")


def _format_suggestion(value: str, allowed: Collection[str]) -> str:
    similar = get_close_matches(value.lower(), allowed, 1)
    return f" (did you mean {similar[0]}?)" if similar else f"; use one of {', '.join(allowed)}"


def _syntax_hint(message: str) -> str:
    """Explain the most common syntax error in a list of conditions."""
    is_in_list = message.rstrip(",").endswith('"') and re.search(r'^line \d+: [^:]*: "', message)
    return " (check that the previous condition ends with a comma)" if is_in_list else ""
