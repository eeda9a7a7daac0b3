"""Text and JSON output for transaction outcomes, and their exit codes."""

from collections.abc import Mapping
from typing import Any, Final

import typer

from tallystick.network.proofs.aml_findings import DECISIONS, FIRST_CONTROL_RULE
from tallystick.network.proofs.governance_records import SCORE_MAX
from tallystick.network.proofs.outcome_checks import moved_in
from tallystick.network.proofs.payment_details import ACTION_RESULTS
from tallystick.network.proofs.receipts import Receipt, Receipt2
from tallystick.network.wire.transactions import (
    Change,
    ChangePolicy,
    Decide,
    ExtendDay,
    Instruction,
    LinkCustomer,
    ManageQueue,
    MovesMoney,
    Redeem,
    ReplaceSeed,
    Resolve,
    Restrict,
    Ruling,
    Seize,
    SetCalendar,
)
from tallystick.network.wire.transactions.codec import decode, later_kind
from tallystick.wallet.cli.control_output import (
    control_findings,
    control_line,
    describe_control,
)
from tallystick.wallet.cli.instruction_output import instruction_fields, instruction_lines
from tallystick.wallet.cli.output import (
    DONE,
    NO,
    NOT_FINAL,
    escape_controls,
    moment,
    show_json,
    show_pairs,
)
from tallystick.wallet.cli.queue_output import day_document, describe_queue_change
from tallystick.wallet.cli.sent_record import SENT_RECORD
from tallystick.wallet.core.account_limits import Bound
from tallystick.wallet.core.change_description import (
    FRAUD_SCORE,
    SPAN,
    Names,
    describe_change,
    score,
)
from tallystick.wallet.core.outcomes import (
    Accepted,
    Expired,
    Interim,
    Outcome,
    Pending,
    ReceiptOutcome,
    Received,
    Rejected,
    RuleFinding,
    Settled,
)
from tallystick.wallet.core.tx_builder import Terms, uetr_of

EARLIER_ATTEMPT_HINT: Final = (
    "This is the outcome of an earlier attempt; nothing was sent now. An id can be used only "
    "once. Fix the cause, then run the command with a new --id or without one."
)
YES_NO: Final = {True: "yes", False: "no"}
_DERIVED_IDS: Final = ("capture", "void")
"""The actions whose rejections a new id does not change."""


def outcome_document(outcome: Outcome, terms: Terms) -> dict[str, Any]:
    """Convert an outcome to a JSON object with its identifiers, block and rule findings. Amounts
    are decimal strings.
    """
    reference = outcome.reference
    document: dict[str, Any] = {
        "outcome": type(outcome).__name__.lower(),
        "paid": outcome.paid,
        "reserved": outcome.reserved,
        "account": reference.account.hex(),
        "id": reference.id.hex(),
        "uetr": uetr_of(reference.id),
        "digest": reference.digest.hex(),
    }
    match outcome:
        case Settled() | Rejected() | Expired() | Interim():
            if outcome.receipt is not None:
                document |= payment_document(
                    outcome.receipt.transaction, terms, moved_in(outcome.receipt.outcome)
                )
            document |= _place(outcome)
            if outcome.action:
                document["action"] = outcome.action
            if outcome.was_queued:
                document["was_queued"] = True
            own = (leg.asset for leg in outcome.legs if leg.payer == reference.account)
            asset = document.get("asset") or next(own, "")
            match outcome:
                case Settled():
                    document["settled_before"] = outcome.settled_before
                case Rejected():
                    document["rejected_before"] = outcome.rejected_before
                case Expired():
                    document["expired_before"] = outcome.expired_before
            document["findings"] = [
                finding_document(each, terms, asset) for each in outcome.findings
            ]
            if found := score_document(outcome.receipt):
                document["fraud_score"] = found
            if controls := control_findings(outcome.receipt, terms, asset):
                document["controls"] = controls
        case Accepted():
            document["holders"] = list(outcome.holders)
        case Received():
            document["node"] = outcome.node
        case Pending():
            document["state"] = outcome.state
    if outcome.request_id:
        document["request_id"] = outcome.request_id
    return document


def payment_document(raw: bytes, terms: Terms, moved_minor: int | None = None) -> dict[str, Any]:
    """Return the details of an encoded transaction as JSON fields, such as payer, payee and amount.

    These are always shown, because a valid proof may concern a different payment than the user
    expects.
    """
    if (kind := later_kind(raw)) is not None:
        return {"unknown_kind": kind}
    signed = decode(raw)
    document = {"account": signed.account.hex(), "id": signed.id.hex(), "uetr": uetr_of(signed.id)}
    if isinstance(signed, Change | ChangePolicy | LinkCustomer | ReplaceSeed | Restrict | Seize):
        if isinstance(signed, Change | ChangePolicy):
            said = list(describe_change(signed, terms, Names(None)))
        else:
            said = describe_control(signed, terms)
        if isinstance(signed, Seize):
            document |= {
                "debtor": signed.holder.hex(),
                "creditor": signed.creditor.hex(),
                "amount": terms.text(signed.amount_minor, signed.asset),
                "asset": signed.asset,
            }
        return document | {
            "changes": said,
            "signed_by": [each.key.hex() for each in signed.witnesses],
        }
    if isinstance(signed, SetCalendar):
        days = list(map(day_document, signed.days))
        return document | {"changes": describe_queue_change(signed)[:1], "days": days}
    if isinstance(signed, ManageQueue | ExtendDay):
        return document | {"changes": describe_queue_change(signed)}
    if isinstance(signed, Instruction | Resolve | Redeem):
        return document | instruction_fields(signed, terms, moved_minor)
    if isinstance(signed, Decide):
        return document | {
            "decides": Ruling(signed.verdict).name.lower().replace("_", "-"),
            "payment": signed.payment.hex(),
            "creditor": signed.creditor.hex(),
            "amount": terms.text(signed.amount_minor, signed.asset),
            "asset": signed.asset,
        }
    if not isinstance(signed, MovesMoney):
        return document
    return document | {
        "creditor": signed.creditor.hex(),
        "payer": signed.account.hex(),
        "payee": signed.creditor.hex(),
        "amount": terms.text(signed.amount_minor, signed.asset),
        "asset": signed.asset,
    }


def _place(outcome: ReceiptOutcome) -> dict[str, Any]:
    place: dict[str, Any] = {}
    if outcome.receipt is not None:
        header = outcome.receipt.block.header
        place = {"height": header.height, "time_ms": header.time_ms}
    if isinstance(outcome, Rejected | Expired):
        place |= {"reason": outcome.reason.code, "detail": outcome.reason.sentence}
    match outcome:
        case Interim(state=state, reason=reason):
            place |= {"state": state, "reason": reason.code, "detail": reason.sentence}
        case Settled() if outcome.opened is not None:
            place["opened"] = outcome.opened.hex()
        case Expired() if outcome.absence is not None:
            header = outcome.absence.proof.block.header
            place |= {"absent": True, "height": header.height, "time_ms": header.time_ms}
        case Expired() if outcome.evidence is not None:
            evidence = outcome.evidence
            place |= {
                "certified_time_ms": evidence.certified_time_ms,
                "nodes": list(evidence.nodes),
            }
        case _:
            pass
    return place


def finding_document(finding: RuleFinding, terms: Terms, asset: str) -> dict[str, Any]:
    """Convert an AML rule finding to a JSON object, with amounts as decimal strings."""
    return {
        "rule": finding.rule,
        "label": finding.label,
        "version": finding.version,
        "decision": finding.decision,
        "observed": terms.text(finding.observed_minor, asset),
        "threshold": terms.text(finding.threshold_minor, asset),
        "headroom": terms.text(finding.headroom_minor, asset),
    }


def exit_of(outcome: Outcome) -> int:
    match outcome:
        case Settled():
            return DONE
        case Rejected() | Expired():
            return NO
        case _:
            return NOT_FINAL


def show_outcome(outcome: Outcome, terms: Terms, json: bool) -> None:
    """Print an outcome. Unless it is settled, exit with the corresponding code."""
    document = outcome_document(outcome, terms)
    if json:
        show_json(document)
    else:
        _say(document, outcome.advice)
    if exit_of(outcome) != DONE:
        raise typer.Exit(exit_of(outcome))


def _say(document: dict[str, Any], advice: str) -> None:
    colour = {"settled": "green", "rejected": "red", "expired": "red"}.get(
        document["outcome"], "yellow"
    )
    reason = f": {document['reason']}. {document['detail']}" if "reason" in document else ""
    said = "queued" if document.get("state") == "queued" else document["outcome"]
    if said == "queued" and document["reason"] == "INSUFFICIENT_FUNDS":
        reason = ": INSUFFICIENT_FUNDS. The payment waits for incoming funds or for netting."
    if said == "settled" and "action" in document:
        said = ACTION_RESULTS[document["action"]]
    if document.get("settled_before") and SENT_RECORD.again:
        done = "paid" if document["paid"] else "done"
        said = f"already {done}, in block {document['height']}; nothing was {done} now"
    old = SENT_RECORD.again and (document.get("rejected_before") or document.get("expired_before"))
    if old:
        said = f"already {said}, in block {document['height']}"
    typer.secho(f"{said}{reason}", fg=colour, bold=True)
    show_details(document)
    if old and document.get("type") == "deal" and document["outcome"] == "rejected":
        typer.echo("hint:  Nothing was sent now. To commit again, pass --again.", err=True)
        return
    has_derived_id = document.get("type") == "deal" or document.get("decides") in _DERIVED_IDS
    is_withdrawn = bool(advice) and document.get("reason") in ("VOIDED", "CANCELLED")
    if old and not (has_derived_id or is_withdrawn):
        typer.echo(f"hint:  {EARLIER_ATTEMPT_HINT}", err=True)
        return
    if advice:
        typer.echo(f"hint:  {advice}", err=True)


def show_details(document: dict[str, Any]) -> None:
    """Print a transaction's details, block and rule findings from its outcome document."""
    height, asset = document.get("height"), document.get("asset", "")
    show_pairs(
        {
            "opened": document.get("opened"),
            "decides": document.get("decides"),
            "amount": f"{document['amount']} {asset}" if asset else None,
            "creditor": document.get("creditor"),
            "payer" if "payer" in document else "account": document["account"],
            "id": document["uetr"] or document["id"],
            "digest": document["digest"] if document["outcome"] == "expired" else None,
            "block": None if height is None else f"{height} at {moment(document['time_ms'])}",
            "holders": ", ".join(map(str, document.get("holders", ()))),
            "held by": document.get("node"),
            "state": document.get("state"),
            **_money_pairs(document),
            "signed by": ", ".join(document.get("signed_by", ())) or None,
        }
    )
    for sentence in (*document.get("changes", ()), *instruction_lines(document)):
        typer.echo(escape_controls(sentence))
    own = (leg["asset"] for leg in document.get("legs", ()) if leg["payer"] == document["account"])
    asset = asset or next(own, "")
    for finding in document.get("findings", ()):
        if int(finding["rule"][1:]) < FIRST_CONTROL_RULE:
            typer.echo(finding_line(finding, asset))
    for finding in document.get("controls", ()):
        typer.echo(control_line(finding))
    if "fraud_score" in document:
        typer.echo(score_line(document["fraud_score"]))


def _money_pairs(document: Mapping[str, Any]) -> dict[str, str]:
    """Return the lines that say whether a transaction's amount was paid or is reserved.

    A release or a rejected action shows the amount of another payment, whose state it does not
    prove. A reader would take "no" for that state, so these lines are omitted.
    """
    if "action" in document:
        has_freed_funds = document["action"] in ("void", "deny", "cancel")
        is_known = document["paid"] or (has_freed_funds and document["outcome"] == "settled")
    else:
        is_known = "amount" in document or "legs" in document
    return {name: YES_NO[document[name]] for name in ("paid", "reserved") if is_known}


def score_document(receipt: Receipt | None) -> dict[str, Any] | None:
    """Return the result of the fraud score rule (R28) from a receipt, as a JSON object.

    Return None if the rule did not run or the receipt has no findings. Nodes omit findings from
    customers' receipts.
    """
    shown = receipt.findings if isinstance(receipt, Receipt2) else None
    for each in () if shown is None else shown.findings:
        if each.rule == FRAUD_SCORE:
            return {
                "rule": f"R{FRAUD_SCORE}",
                "decision": DECISIONS[each.outcome],
                "score": None if each.observed > SCORE_MAX else score(each.observed),
                "high_from": score(each.threshold),
            }
    return None


def score_line(found: Mapping[str, Any]) -> str:
    """Format the result of the fraud score rule as one line of text: the rule's decision, the
    payment's score and the threshold for a high score.
    """
    saw = f"a fraud score of {found['score']}" if found["score"] else "no fraud score"
    return f"{found['rule']} {found['decision']:6}  {saw}; {found['high_from']} or more is high"


def finding_line(finding: Mapping[str, Any], asset: str) -> str:
    """Format a rule finding as one line of text, with the observed amount, the limit and any
    remaining headroom.
    """
    rule = finding["rule"]
    about = SPAN.get(int(rule[1:]), f"under version {finding['version']} of this rule")
    saw = f"{finding['observed']} {asset} {about}; the limit is {finding['threshold']}"
    # A per-payment limit is not used up, so it has no remaining headroom.
    left = f", and {finding['headroom']} can still be sent" if rule == Bound.ROLLING.value else ""
    return f"{rule} {finding['decision']:6}  {saw}{left}"
