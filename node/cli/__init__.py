"""The operator commands of `tallystick`: the groups `node`, `observer`, `network`, `ledger`,
`books`, `relay`, `fraud` and `rules`, and several standalone commands.

Exit codes: 0 success; 1 failure, with a message that says what to do; 2 invalid command line; 70
the node halted, and the operator must read its diagnosis before restarting it.
"""

from tallystick.node.cli.alarms import write_alarms
from tallystick.node.cli.books import books_app
from tallystick.node.cli.checkpoints import show_checkpoint
from tallystick.node.cli.doctor.commands import doctor
from tallystick.node.cli.edge.commands import edge_app
from tallystick.node.cli.founding.commands import network_app
from tallystick.node.cli.fraud import fraud_app
from tallystick.node.cli.hub import run_iso, send_messages
from tallystick.node.cli.installing.commands import (
    install_books,
    install_fraud,
    install_hub,
    install_node,
    install_relay,
    install_web3,
)
from tallystick.node.cli.introducing.commands import add_peer, invite, prepare
from tallystick.node.cli.iso import report as report_account
from tallystick.node.cli.iso_between import know_card, make_card, prove_message
from tallystick.node.cli.ledger.commands import ledger_app
from tallystick.node.cli.people.commands import people_app
from tallystick.node.cli.relay import relay_app
from tallystick.node.cli.rules.commands import rules_app
from tallystick.node.cli.running.commands import node_app, observer_app
from tallystick.node.cli.running.sealing import rekey, seal
from tallystick.node.cli.running.stalls import list_evidence, why_stalled
from tallystick.node.cli.web3 import web3_app

node_app.command("install")(install_node)
node_app.command("invite")(invite)
node_app.command("prepare")(prepare)
node_app.command("add-peer")(add_peer)
observer_app.command("install")(install_node)
books_app.command("install")(install_books)
web3_app.command("install")(install_web3)
relay_app.command("install")(install_relay)
fraud_app.command("install")(install_fraud)

__all__ = [
    "books_app",
    "doctor",
    "edge_app",
    "fraud_app",
    "install_hub",
    "know_card",
    "ledger_app",
    "list_evidence",
    "make_card",
    "network_app",
    "node_app",
    "observer_app",
    "people_app",
    "prove_message",
    "rekey",
    "relay_app",
    "report_account",
    "rules_app",
    "run_iso",
    "seal",
    "send_messages",
    "show_checkpoint",
    "web3_app",
    "why_stalled",
    "write_alarms",
]
