"""Formats the result of replaying past payments against proposed limits, as JSON or as a text
table.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from tallystick.cli.rules.history_sources import PaymentKey
from tallystick.cli.rules.limit_simulation import Difference, LimitsReplayResult
from tallystick.contracts.aml.what_if import Verdict
from tallystick.network.proofs.payment_details import uetr_of
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import NewLimit
from tallystick.wallet.core.change_description import SPAN, Names, grouped_amount
from tallystick.wallet.core.tx_builder import Terms

SAID: Final = {Verdict.REFUSED: "refused", Verdict.PASSES: "let through"}


def document_of(
    trial: LimitsReplayResult,
    limits: Sequence[NewLimit],
    genesis: Genesis,
    references: Mapping[PaymentKey, str],
) -> dict[str, Any]:
    """Return the result of a replay as a JSON document, with amounts as strings."""
    terms, names = Terms.of(genesis), Names(genesis)

    def named(each: Difference) -> dict[str, Any]:
        return {
            "height": each.height,
            "time": _moment(each.time_ms),
            "would_be": SAID[each.verdict],
            "reason": None if each.reason is None else each.reason.code,
            "amount": grouped_amount(each.amount_minor, each.asset, terms),
            "payer": names.short(each.account),
            "payee": names.short(each.creditor),
            "account": each.account.hex(),
            "id": uetr_of(each.id) or each.id.hex(),
            "reference": references.get((each.account, each.id)),
        }

    return {
        "from": trial.first,
        "to": trial.last,
        "began": _moment(trial.began_ms),
        "ended": _moment(trial.ended_ms),
        "limits": [
            f"tier {each.tier}: at most {grouped_amount(each.limit_minor, each.asset, terms)} {SPAN[each.rule]}"
            for each in limits
        ],
        "refused": trial.number(Verdict.REFUSED),
        "let_through": trial.number(Verdict.PASSES),
        "totals": [
            {
                "asset": asset,
                "tier": tier,
                "payments": found.payments,
                "refused": found.refused,
                "refused_amount": grouped_amount(found.refused_minor, asset, terms),
                "let_through": found.passes,
                "let_through_amount": grouped_amount(found.passes_minor, asset, terms),
            }
            for (asset, tier), found in trial.totals.items()
        ],
        "payments": [named(each) for each in trial.differences],
    }


def lines_of(document: Mapping[str, Any], shown_max: int) -> list[str]:
    """Format the JSON result of a limits replay as lines of text.

    At most `shown_max` payments are listed.
    """
    lines = [
        (
            f"blocks {document['from']:,} to {document['to']:,}, {document['began']} to "
            f"{document['ended']}, replayed with these limits:"
        )
    ]
    lines += [f"  {limit}" for limit in document["limits"]]
    rows = [("asset", "tier", "payments", "would be refused", "", "would be let through", "")]
    rows += [
        (
            each["asset"],
            str(each["tier"]),
            f"{each['payments']:,}",
            f"{each['refused']:,}",
            each["refused_amount"],
            f"{each['let_through']:,}",
            each["let_through_amount"],
        )
        for each in document["totals"]
    ]
    lines += ["", *_aligned(rows)]
    payments = document["payments"][:shown_max]
    if payments:
        lines += ["", *_aligned([_named_row(each) for each in payments])]
    left_out = document["refused"] + document["let_through"] - len(payments)
    if left_out > 0:
        lines.append(f"… and {left_out:,} more; --json lists up to 1,000")
    if document["let_through"]:
        lines.append(
            "Payments that these limits let through might still have failed for insufficient funds."
        )
    return lines


def _named_row(each: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the table row for one payment, identified by its reference if one is known."""
    why = f"{each['would_be']}{': ' + each['reason'] if each['reason'] else ''}"
    called = each["reference"] or each["id"]
    return each["time"], each["amount"], f"{each['payer']} to {each['payee']}", called, why


def _aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]


def _moment(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms // 1_000, UTC).strftime("%Y-%m-%d %H:%M:%SZ")
