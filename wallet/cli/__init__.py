"""The wallet's half of the `tallystick` command: keys, pay, issue, account, receipt, status.

Exit codes, the same for every command:

    0  done: settled, verified, shown
    1  a definite no: rejected or expired on the ledger, or evidence that does not verify
    2  the command line or a file is wrong; nothing was sent
    3  not final: an interim receipt, received or accepted only, or not known (ask again, never pay again under another id)
    4  refused before ordering: nothing was accepted, there is no receipt
    5  no node could be reached; nothing was handed over
    6  a node gave evidence that does not verify, or speaks for another network
  130  interrupted before anything was sent

Once something was handed over to a node, the code is that of its outcome, or 3, whatever happens to the command itself: a full disk, a
reader that has gone, Ctrl-C, a fault of ours. What could not be printed or written is a warning then.

With --json, standard output holds one JSON document and nothing else; errors are {"error": {code, sentence, hint}}.
"""

import typer

from tallystick.wallet.cli import (
    accounts,
    approvals,
    checkpoints,
    evidence,
    governance,
    history,
    holds,
    iso,
    keys,
    membership,
    pay,
    payees,
    payment_requests,
    receipts,
    request_status,
    state_records,
    status,
)


def mount(app: typer.Typer) -> None:
    """Add the wallet's commands to the one command."""
    app.add_typer(keys.app, name="keys")
    app.add_typer(accounts.app, name="account")
    app.add_typer(approvals.app, name="approval")
    app.add_typer(receipts.app, name="receipt")
    app.add_typer(state_records.app, name="record")
    app.add_typer(membership.app, name="members")
    app.add_typer(evidence.app, name="evidence")
    app.add_typer(checkpoints.app, name="checkpoint")
    app.add_typer(holds.app, name="waiting")
    app.add_typer(iso.app, name="iso")
    app.add_typer(payees.app, name="payees")
    app.command("pay")(pay.pay)
    app.command("request")(payment_requests.request)
    app.command("request-status")(request_status.request_status)
    app.command("refund")(payment_requests.refund)
    app.command("change")(governance.change)
    app.command("issue")(accounts.issue)
    app.command("status")(status.status)
    accounts.app.command("badge")(payment_requests.badge)
    accounts.app.command("history")(history.history)
    accounts.app.command("limits")(holds.limits)
    accounts.app.command("statement")(history.statement)
    app.command("watch")(history.watch)
