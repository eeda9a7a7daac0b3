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
    "payment",
    "time",
    "payer",
    "payee",
    "amount",
    "asset",
    "label",
    "draft_rules",
    "active_rules",
    "reasons",
)


class FindingsCsv:
    """Collects every flagged payment as a row of a CSV file."""

    def __init__(self, settings: FeatureSettings, names: Mapping[bytes, str]) -> None:
        """`names` maps accounts to their identifiers in a history file."""
        self._settings = settings
        self._names = names
        self._text = StringIO()
        self._writer = csv.writer(self._text)
        self._writer.writerow(_CSV_HEADER)

    def add(self, finding: Finding) -> None:
        """Append one row."""
        record = finding.payment
        payment = record.payment
        hits = finding.draft_hits or finding.active_hits
        row = (
            _format_payment_name(finding),
            _ms_to_datetime(payment.time_ms).isoformat(timespec="seconds"),
            self._names.get(payment.payer) or payment.payer.hex(),
            self._names.get(payment.payee) or payment.payee.hex(),
            format_amount(payment.amount_minor, self._settings.exponent(payment.asset)),
            payment.asset,
            record.pattern or ("legitimate" if record.is_labelled else ""),
            " | ".join(hit.rule.name for hit in finding.draft_hits),
            " | ".join(hit.rule.name for hit in finding.active_hits),
            " | ".join(reason for hit in hits for reason in hit.format_reasons()),
        )
        self._writer.writerow(map(escape_formulas, row))

    def to_bytes(self) -> bytes:
        """Return the file, with the byte order mark that spreadsheets need to detect UTF-8."""
        return self._text.getvalue().encode("utf-8-sig")


def diff_rules(backtest: Backtest) -> dict[str, str]:
    """Map each rule's name to "new", "changed", "unchanged" or "removed"."""
    active_rules = {rule.name: rule for rule in backtest.active.rules} if backtest.active else {}

    def classify_change(rule: Rule) -> str:
        if rule.name not in active_rules:
            return "new"
        return "unchanged" if active_rules[rule.name] == rule else "changed"

    changes = {draft_rule.name: classify_change(draft_rule) for draft_rule in backtest.draft.rules}
    return changes | {name: "removed" for name in active_rules if name not in changes}


def collect_warnings(backtest: Backtest) -> list[str]:
    """Return the limits of the input, and a warning for each rule that no payment could match."""
    return backtest.notes + [
        f"No payment was in the scope of {name}. Check its asset and tier, and that the kind of "
        "each customer is known."
        for name, result in backtest.rules.items()
        if not result.in_scope
    ]


def build_json_report(backtest: Backtest) -> dict[str, object]:
    """Return the results for `--json`. Precision and recall are null without labels."""

    def summarize_tally(tally: Tally) -> dict[str, object]:
        return {
            "flagged": tally.payments,
            "fraud": tally.fraud,
            "precision": tally.precision,
            "recall": backtest.recall(tally),
        }

    rules = {
        name: {
            **summarize_tally(result.flagged),
            "in_scope": result.in_scope,
            "customers": len(result.customers),
        }
        for name, result in backtest.rules.items()
    }
    active_summary = None
    if backtest.active:
        active_summary = summarize_tally(backtest.flagged_by_active)
        active_summary["version"] = backtest.active.version
    return {
        "bank": backtest.draft.bank,
        "payments": backtest.total.payments,
        "fraud": backtest.total.fraud,
        "draft": summarize_tally(backtest.flagged) | {"held": backtest.held.payments},
        "active": active_summary,
        "added": summarize_tally(backtest.added),
        "removed": summarize_tally(backtest.removed),
        "rules": rules,
        "changes": diff_rules(backtest),
        "patterns": {
            name: {"flagged": flagged, "payments": payments}
            for name, (flagged, payments) in sorted(backtest.patterns.items())
        },
        "warnings": collect_warnings(backtest),
    }


def format_text_report(backtest: Backtest) -> list[str]:
    """Return the results for a terminal."""
    total = backtest.total
    labelled_count = total.fraud + total.legitimate
    if labelled_count:
        label_summary = f"{labelled_count:,} labelled, {total.fraud:,} as fraud."
    else:
        label_summary = "none labelled."
    start = _ms_to_datetime(backtest.first_ms)
    end = _ms_to_datetime(backtest.last_ms)
    flagged_share = _format_percent(backtest.flagged.payments / total.payments, decimals=2)
    lines = [
        (
            f"Bank {backtest.draft.bank}: {total.payments:,} payments from {start:%Y-%m-%d} "
            f"to {end:%Y-%m-%d}; {label_summary}"
        ),
        "",
        *_format_rule_table(backtest),
        "",
        (
            f"The draft flags {backtest.flagged.payments:,} payments "
            f"({flagged_share}) and would hold up to {backtest.held.payments:,}."
        ),
        *_format_comparison(backtest),
    ]
    if len(backtest.patterns) > 1:
        rows = [
            (name, f"{flagged:,}", f"{payments:,}")
            for name, (flagged, payments) in sorted(backtest.patterns.items())
        ]
        lines += ["", *_align_columns([("Fraud pattern", "Flagged", "Payments"), *rows])]
    if backtest.examples:
        lines += ["", "Latest matches:"]
    for finding in backtest.examples:
        for hit in finding.draft_hits:
            lines.append(f"  {_format_payment_name(finding)}: {hit.rule.name}")
            lines += [f"    {reason}" for reason in hit.format_reasons()]
    warnings = [f"Note: {warning}" for warning in collect_warnings(backtest)]
    if warnings:
        lines += ["", *warnings]
    return [_replace_unprintable(line) for line in lines]


def _format_rule_table(backtest: Backtest) -> list[str]:
    """Return a table with one row per rule and a row of totals."""

    def format_row(
        name: str, in_scope: int, flagged: Tally, customers: int, flagged_by_active: int
    ) -> list[str]:
        counts = (f"{count:,}" for count in (in_scope, flagged.payments, customers))
        rates = _format_percent(flagged.precision), _format_percent(backtest.recall(flagged))
        return [name, *counts, *rates, f"{flagged_by_active:,}" if backtest.active else "-"]

    customers = {account for result in backtest.rules.values() for account in result.customers}
    header = ["Rule", "In scope", "Flagged", "Customers", "Precision", "Recall", "Active rules"]
    rule_rows = [
        format_row(
            name, result.in_scope, result.flagged, len(result.customers), result.flagged_by_active
        )
        for name, result in backtest.rules.items()
    ]
    total_row = format_row(
        "All rules",
        backtest.total.payments,
        backtest.flagged,
        len(customers),
        backtest.flagged_by_active.payments,
    )
    return _align_columns([header, *rule_rows, total_row])


def _format_comparison(backtest: Backtest) -> list[str]:
    if backtest.active is None:
        return ["No rules are active, so there is nothing to compare with."]

    def format_count(tally: Tally) -> str:
        return f"{tally.payments:,}" + (f" ({tally.fraud:,} fraud)" if backtest.total.fraud else "")

    changes = [
        f"{name} ({change})"
        for name, change in diff_rules(backtest).items()
        if change != "unchanged"
    ]
    return [
        (
            f"Compared with active version {backtest.active.version[:12]}: "
            f"{format_count(backtest.added)} newly flagged, "
            f"{format_count(backtest.removed)} no longer flagged."
        ),
        f"Rules that differ: {', '.join(changes) or 'none'}.",
    ]


def _align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join((first.ljust(widths[0]), *map(str.rjust, others, widths[1:])))
        for first, *others in rows
    ]


def _format_percent(share: float | None, decimals: int = 0) -> str:
    return "-" if share is None else f"{share * 100:.{decimals}f} %"


def _format_payment_name(finding: Finding) -> str:
    return finding.payment.id or f"row {finding.payment.row}"


def _replace_unprintable(line: str) -> str:
    """Replace control characters, which ids and labels in a history file can contain."""
    return "".join(char if char.isprintable() else "?" for char in line)


def _ms_to_datetime(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms // 1_000, UTC)
