"""Generates `reason-codes.md` from `RejectReason`."""

from typing import Final

from reference.formatting import escape, render_page, render_table
from tallystick.network.wire.reason_codes import FIRST_BY_NUMBER, RejectReason
from tallystick.server.http.error_responses import http_status_for

INTRODUCTION: Final = """\
A reason code says why a request failed or why a transaction did not settle. Codes and their numbers
never change, so programs can match on them. The messages may be reworded in any release."""

BEFORE_ORDERING: Final = """\
## Errors before ordering

A server returns these codes when it does not accept a request. The request produces no receipt.
Verifiers use some of the same codes for invalid blocks and proofs. If a code is retryable, the same
request may succeed later.

The HTTP status in the table applies when a server refuses a whole request, rather than one
transaction in it. `OVERSIZED` has status 413 if the request body is too large or contains too many
transactions. `BAD_REQUEST` can also have status 405, 408, 415 or 417."""

IN_RECEIPTS: Final = """\
## Reasons in receipts

The ledger records these codes when it executes a transaction, and they appear in the transaction's
receipt. A node can also return `UNKNOWN_ACCOUNT` and `WRONG_KEYS` at submission, before the
transaction is included in a block."""

OTHERS: Final = f"""\
## Server failures

Unlike the other reason codes, `INTERNAL` and `UNAVAILABLE` have no number. After `INTERNAL` or
`UNAVAILABLE`, a submitted transaction may or may not have been accepted. Send the same signed
transaction again, or look it up by account and id.

| Code | HTTP status | Meaning |
|---|---|---|
| `INTERNAL` | 500 | The server failed unexpectedly. Its log has the cause. |
| `UNAVAILABLE` | 503 | The server is stopping, or a resource such as its disk or database failed. |

## Codes from later releases

Reason numbers of {FIRST_BY_NUMBER} and above are reserved for later releases. A receipt verifier
accepts a receipt whose reason number is reserved for a later release. If the verifier does not
recognize a reason number, it reports a code such as `REASON_{FIRST_BY_NUMBER}`."""


def generate() -> str:
    reasons = sorted(RejectReason, key=lambda reason: reason.number)
    errors = [
        (
            f"`{reason.code}`",
            str(reason.number),
            str(http_status_for(reason)),
            "yes" if reason.retryable else "no",
            escape(reason.sentence),
        )
        for reason in reasons
        if not reason.on_ledger
    ]
    outcomes = [
        (f"`{reason.code}`", str(reason.number), escape(reason.sentence))
        for reason in reasons
        if reason.on_ledger
    ]
    return render_page(
        "Reason codes",
        INTRODUCTION,
        BEFORE_ORDERING,
        render_table(("Code", "Number", "HTTP status", "Retryable", "Message"), errors),
        IN_RECEIPTS,
        render_table(("Code", "Number", "Message"), outcomes),
        OTHERS,
    )
