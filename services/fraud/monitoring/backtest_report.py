"""Formats the results of a backtest as text, as JSON and as a CSV file of flagged payments."""

import csv
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from io import StringIO
from typing import Final

from tallystick.network.wire.money import format_amount
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.monitoring.backtest import Backtest, Finding, Tally
from tallystick.services.fraud.monitoring.rules import Rule
from tallystick.wallet.tabular.spreadsheet_writer import escape_formulas

_CSV_HEADER: Final = (
    "payment", "time", "payer", "payee", "amount", "asset", "label", "draft_rules", "active_rules",
    "reasons",
)  # fmt: skip


class FindingsCsv:
    """Collects every flagged payment as a row of a CSV file."""

    def __init__(self, settings: FeatureSettings, names: Mapping[bytes, str]) -> None:
        """`names` maps accounts to their identifiers in a history file."""
        self._settings, self._names, self._text = settings, names, StringIO()
        self._writer = csv.writer(self._text)
        self._writer.writerow(_CSV_HEADER)

    def add(self, found: Finding) -> None:
        """Append one row."""
        labelled, payment = found.payment, found.payment.payment
        row = (
            _payment_name(found),
            _time(payment.time_ms).isoformat(timespec="seconds"),
            *(self._names.get(each) or each.hex() for each in (payment.payer, payment.payee)),
            format_amount(payment.amount_minor, self._settings.exponent(payment.asset)),
            payment.asset,
            labelled.pattern or ("legitimate" if labelled.is_labelled else ""),
            *(" | ".join(each.rule.name for each in hits) for hits in (found.draft, found.active)),
            " | ".join(text for each in found.draft or found.active for text in each.reasons()),
        )
        self._writer.writerow(map(escape_formulas, row))

    def content(self) -> bytes:
        """Return the file, with the byte order mark that spreadsheets need to detect UTF-8."""
        return self._text.getvalue().encode("utf-8-sig")


def rule_changes(test: Backtest) -> dict[str, str]:
    """Map each rule's name to "new", "changed", "unchanged" or "removed"."""
    before = {each.name: each for each in test.active.rules} if test.active else {}

    def change(rule: Rule) -> str:
        if rule.name not in before:
            return "new"
        return "unchanged" if before[rule.name] == rule else "changed"

    changes = {each.name: change(each) for each in test.draft.rules}
    return changes | {name: "removed" for name in before if name not in changes}


def report_warnings(test: Backtest) -> list[str]:
    """Return the limits of the input, and a warning for each rule that no payment could match."""
    return test.notes + [
        f"No payment was in the scope of {name}. Check its asset and tier, and that the kind of "
        "each customer is known."
        for name, result in test.rules.items()
        if not result.in_scope
    ]


def report_document(test: Backtest) -> dict[str, object]:
    """Return the results for `--json`. Precision and recall are null without labels."""

    def figures(tally: Tally) -> dict[str, object]:
        return {
            "flagged": tally.payments,
            "fraud": tally.fraud,
            "precision": tally.precision,
            "recall": test.recall(tally),
        }

    rules = {
        name: figures(each.flagged) | {"in_scope": each.in_scope, "customers": len(each.customers)}
        for name, each in test.rules.items()
    }
    return {
        "bank": test.draft.bank,
        "payments": test.total.payments,
        "fraud": test.total.fraud,
        "draft": figures(test.flagged) | {"held": test.held.payments},
        "active": test.active
        and figures(test.flagged_by_active) | {"version": test.active.version},
        "added": figures(test.added),
        "removed": figures(test.removed),
        "rules": rules,
        "changes": rule_changes(test),
        "patterns": {
            name: {"flagged": flagged, "payments": payments}
            for name, (flagged, payments) in sorted(test.patterns.items())
        },
        "warnings": report_warnings(test),
    }


def report_lines(test: Backtest) -> list[str]:
    """Return the results for a terminal."""
    total = test.total
    labelled = total.fraud + total.legitimate
    lines = [
        f"Bank {test.draft.bank}: {total.payments:,} payments from {_time(test.first_ms):%Y-%m-%d} "
        f"to {_time(test.last_ms):%Y-%m-%d}; "
        + (f"{labelled:,} labelled, {total.fraud:,} as fraud." if labelled else "none labelled."),
        "",
        *_rule_table(test),
        "",
        (
            f"The draft flags {test.flagged.payments:,} payments "
            f"({_percent(test.flagged.payments / total.payments, 2)}) and would hold up to "
            f"{test.held.payments:,}."
        ),
        *_comparison(test),
    ]
    if len(test.patterns) > 1:
        rows = [(name, f"{a:,}", f"{b:,}") for name, (a, b) in sorted(test.patterns.items())]
        lines += ["", *_table([("Fraud pattern", "Flagged", "Payments"), *rows])]
    lines += ["", "Latest matches:"] if test.examples else []
    for found in test.examples:
        for hit in found.draft:
            lines.append(f"  {_payment_name(found)}: {hit.rule.name}")
            lines += [f"    {each}" for each in hit.reasons()]
    warnings = [f"Note: {each}" for each in report_warnings(test)]
    return [_printable(each) for each in (*lines, *[""] * bool(warnings), *warnings)]


def _rule_table(test: Backtest) -> list[str]:
    def row(name: str, scope: int, flagged: Tally, customers: int, active: int) -> list[str]:
        counts = (f"{each:,}" for each in (scope, flagged.payments, customers))
        rates = _percent(flagged.precision), _percent(test.recall(flagged))
        return [name, *counts, *rates, f"{active:,}" if test.active else "-"]

    customers = {account for each in test.rules.values() for account in each.customers}
    return _table(
        [
            ["Rule", "In scope", "Flagged", "Customers", "Precision", "Recall", "Active rules"],
            *(
                row(name, each.in_scope, each.flagged, len(each.customers), each.flagged_by_active)
                for name, each in test.rules.items()
            ),
            row(
                "All rules",
                test.total.payments,
                test.flagged,
                len(customers),
                test.flagged_by_active.payments,
            ),
        ]
    )


def _comparison(test: Backtest) -> list[str]:
    if test.active is None:
        return ["No rules are active, so there is nothing to compare with."]

    def count(tally: Tally) -> str:
        return f"{tally.payments:,}" + (f" ({tally.fraud:,} fraud)" if test.total.fraud else "")

    changes = [f"{name} ({how})" for name, how in rule_changes(test).items() if how != "unchanged"]
    return [
        (
            f"Compared with active version {test.active.version[:12]}: {count(test.added)} newly "
            f"flagged, {count(test.removed)} no longer flagged."
        ),
        f"Rules that differ: {', '.join(changes) or 'none'}.",
    ]


def _table(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join((first.ljust(widths[0]), *map(str.rjust, others, widths[1:])))
        for first, *others in rows
    ]


def _percent(share: float | None, decimals: int = 0) -> str:
    return "-" if share is None else f"{share * 100:.{decimals}f} %"


def _payment_name(found: Finding) -> str:
    return found.payment.id or f"row {found.payment.row}"


def _printable(line: str) -> str:
    """Replace control characters, which ids and labels in a history file can contain."""
    return "".join(each if each.isprintable() else "?" for each in line)


def _time(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms // 1_000, UTC)
