"""The operator commands of `tallystick`: the groups `node`, `observer`, `network`, `ledger`,
`books`, `relay`, `fraud` and `rules`, and several standalone commands.

Exit codes: 0 success; 1 failure, with a message that says what to do; 2 invalid command line; 70
the node halted, and the operator must read its diagnosis before restarting it.
"""

from tallystick.cli.alerts.commands import write_alarms
from tallystick.cli.audit.commands import audit_app
from tallystick.cli.books.commands import books_app
from tallystick.cli.bootstrap.commands import network_app
from tallystick.cli.cases.commands import cases_app
from tallystick.cli.checkpoint.show import show_checkpoint
from tallystick.cli.compliance.commands import compliance_app
from tallystick.cli.doctor.commands import doctor
from tallystick.cli.edge.commands import edge_app
from tallystick.cli.founding.commands import assemble, countersign, launch, write_charter
from tallystick.cli.founding.describe import describe
from tallystick.cli.fraud.commands import fraud_app
from tallystick.cli.fraud.rules import monitoring_app
from tallystick.cli.fraud.screening import screening_app
from tallystick.cli.iso.gateway import run_iso, send_messages
from tallystick.cli.iso.interbank import create_gateway_descriptor, prove_message, trust_gateway
from tallystick.cli.iso.report import report as report_account
from tallystick.cli.ledger.commands import ledger_app
from tallystick.cli.liquidity.commands import liquidity_app
from tallystick.cli.node.commands import node_app, observer_app
from tallystick.cli.node.diagnostics import list_evidence, why_stalled
from tallystick.cli.node.encryption import encrypt, rekey
from tallystick.cli.onboarding.commands import add_peer, host_bank, invite, prepare
from tallystick.cli.personal_data.commands import people_app
from tallystick.cli.recover.commands import recover_app
from tallystick.cli.relay.commands import relay_app
from tallystick.cli.rules.commands import rules_app
from tallystick.cli.systemd.commands import (
    install_books,
    install_fraud,
    install_hub,
    install_node,
    install_relay,
    install_web3,
)
from tallystick.cli.web3.commands import web3_app

network_app.command("charter")(write_charter)
network_app.command("describe")(describe)
network_app.command("assemble")(assemble)
network_app.command("countersign")(countersign)
network_app.command("launch")(launch)
node_app.command("install")(install_node)
node_app.command("invite")(invite)
node_app.command("prepare")(prepare)
node_app.command("add-peer")(add_peer)
node_app.command("host-bank")(host_bank)
observer_app.command("install")(install_node)
books_app.command("install")(install_books)
web3_app.command("install")(install_web3)
relay_app.command("install")(install_relay)
fraud_app.command("install")(install_fraud)
fraud_app.add_typer(screening_app, name="screening")
fraud_app.add_typer(monitoring_app, name="rules")

__all__ = [
    "audit_app",
    "books_app",
    "cases_app",
    "compliance_app",
    "create_gateway_descriptor",
    "doctor",
    "edge_app",
    "encrypt",
    "fraud_app",
    "install_hub",
    "ledger_app",
    "liquidity_app",
    "list_evidence",
    "network_app",
    "node_app",
    "observer_app",
    "people_app",
    "prove_message",
    "recover_app",
    "rekey",
    "relay_app",
    "report_account",
    "rules_app",
    "run_iso",
    "send_messages",
    "show_checkpoint",
    "trust_gateway",
    "web3_app",
    "why_stalled",
    "write_alarms",
]
