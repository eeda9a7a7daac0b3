"""The wallet commands of the `tallystick` CLI, such as `keys`, `pay`, `issue`, `account`, `receipt`
and `status`.

All commands use the same exit codes:

    0  success: settled, verified or displayed
    1  definite failure: rejected or expired on the ledger, or a proof failed verification
    2  invalid command line or file; nothing was sent
    3  not final: held, queued, received, accepted or unknown (query again; never use a new id)
    4  not accepted: refused before ordering, so there is no receipt
    5  no node was reachable; nothing was sent
    6  a node returned an invalid proof or belongs to another network
  130  interrupted before anything was sent

Once a transaction has been sent to a node, the exit code is that of its outcome, or 3, even if the
command then fails because of a full disk, a closed pipe, Ctrl-C or a bug. Output that cannot be
printed or written is then reported as a warning.

With --json, standard output contains exactly one JSON document. Errors have the form {"error":
{code, sentence, hint}}.
"""

import typer

from tallystick.cli.account import commands as accounts
from tallystick.cli.account import history, signing_limits
from tallystick.cli.approval import commands as approvals
from tallystick.cli.bank import commands as banks
from tallystick.cli.calendar import commands as calendars
from tallystick.cli.change import commands as governance
from tallystick.cli.checkpoint import commands as checkpoints
from tallystick.cli.controls import commands as controls
from tallystick.cli.deal import commands as deals
from tallystick.cli.earlier_names import CommandWithEarlierFlags
from tallystick.cli.evidence import commands as evidence
from tallystick.cli.hits import commands as hits
from tallystick.cli.instructions import commands as instructions
from tallystick.cli.iso import commands as iso
from tallystick.cli.keys import commands as keys
from tallystick.cli.members import commands as membership
from tallystick.cli.pay import commands as pay
from tallystick.cli.payees import commands as payees
from tallystick.cli.queue import commands as queues
from tallystick.cli.receipt import commands as receipts
from tallystick.cli.record import commands as state_records
from tallystick.cli.request import commands as payment_requests
from tallystick.cli.request_status import commands as request_status
from tallystick.cli.status import commands as status
from tallystick.cli.waiting import commands as holds


def register_commands(app: typer.Typer) -> None:
    """Register the wallet commands on `app`."""
    app.add_typer(keys.app, name="keys")
    app.add_typer(accounts.app, name="account")
    app.add_typer(approvals.app, name="approval")
    app.add_typer(receipts.app, name="receipt")
    app.add_typer(state_records.app, name="record")
    app.add_typer(membership.app, name="members")
    app.add_typer(banks.app, name="bank")
    app.add_typer(evidence.app, name="evidence")
    app.add_typer(checkpoints.app, name="checkpoint")
    app.add_typer(holds.app, name="holds")
    app.add_typer(holds.app, name="waiting", hidden=True)
    app.add_typer(controls.app, name="controls")
    app.add_typer(hits.app, name="hits")
    app.add_typer(iso.app, name="iso")
    app.add_typer(payees.app, name="payees")
    app.add_typer(deals.app, name="deal")
    app.add_typer(queues.app, name="queue")
    app.add_typer(calendars.app, name="calendar")
    app.command("pay", cls=CommandWithEarlierFlags)(pay.pay)
    app.command("split")(instructions.split)
    app.command("authorize")(instructions.authorize)
    app.command("capture")(instructions.capture)
    app.command("void")(instructions.void)
    app.command("authorizations")(instructions.authorizations)
    app.command("redeem")(instructions.redeem)
    app.command("request")(payment_requests.request)
    app.command("request-status")(request_status.request_status)
    app.command("request-cancel")(request_status.request_cancel)
    app.command("refund", cls=CommandWithEarlierFlags)(payment_requests.refund)
    app.command("change")(governance.change)
    app.command("issue")(accounts.issue)
    app.command("status")(status.status)
    accounts.app.command("badge")(payment_requests.badge)
    accounts.app.command("history")(history.history)
    accounts.app.command("limits")(holds.limits)
    accounts.app.command("set-signing-limits")(signing_limits.set_signing_limits)
    accounts.app.command("signing-limits")(signing_limits.show_signing_limits)
    accounts.app.command("statement")(history.statement)
    app.command("watch")(history.watch)
