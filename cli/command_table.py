"""The table of all top-level commands, and of the subcommands that are defined outside their
group's module. It names each definition as text, so that reading the table imports no command.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from tallystick.cli.extras import BOOKS, EVENTS, FRAUD, Extra

WALLET_PACKAGES: Final = frozenset(
    {
        "account",
        "approval",
        "calendar",
        "change",
        "controls",
        "deal",
        "evidence",
        "hits",
        "instructions",
        "keys",
        "level",
        "members",
        "pay",
        "payees",
        "queue",
        "receipt",
        "record",
        "request",
        "request_status",
        "status",
        "trust",
        "waiting",
    }
)
"""The packages that import no server code and write no logs, which import-linter enforces."""


@dataclass(frozen=True, slots=True)
class Entry:
    """Where a command or group is defined, and what must be known before it is imported."""

    target: str
    """`module:name` of the function or group, relative to `tallystick.cli`."""
    summary: str = ""
    """The line in `tallystick --help`. For a function, the first sentence of its docstring."""
    extra: Extra | None = None
    """Libraries without which the target is not imported."""
    subcommands: Mapping[str, "Entry"] = field(default_factory=dict)
    """The group's commands that other modules define."""

    @property
    def may_log(self) -> bool:
        """Whether the command, or one of the group's commands, can write logs."""
        is_wallet = self.target.partition(".")[0] in WALLET_PACKAGES
        return not is_wallet or any(entry.may_log for entry in self.subcommands.values())


SECTIONS: Final[Mapping[str, Mapping[str, Entry]]] = {
    "Payers and apps": {
        "sandbox": Entry(
            "sandbox.commands:app",
            "Run a test network with your own bank, its staff, and a simulated second bank.",
            FRAUD,
            subcommands={
                "certify": Entry("sandbox.certify:certify"),
                "fund": Entry("sandbox.rtgs:fund"),
                "close-day": Entry("sandbox.rtgs:close_day"),
                "example-hub": Entry("sandbox.example_hub:print_example_hub"),
            },
        ),
        "pay": Entry("pay.commands:pay", "Send a payment and verify its receipt."),
        "request": Entry("request.commands:request", "Create a payment request."),
        "request-status": Entry(
            "request_status.commands:request_status",
            "Show the state of one of your payment requests.",
        ),
        "request-cancel": Entry(
            "request_status.commands:request_cancel",
            "Cancel one of your payment requests, and void its open authorizations.",
        ),
        "refund": Entry("request.commands:refund", "Refund a payment to its payer."),
        "watch": Entry(
            "account.history:watch", "Stream an account's payments as they become final."
        ),
        "account": Entry(
            "account.commands:app",
            "Open, inspect and manage ledger accounts.",
            subcommands={
                "badge": Entry("request.commands:badge"),
                "history": Entry("account.history:history"),
                "limits": Entry("waiting.commands:limits"),
                "remove-signing-limits": Entry("account.signing_limits:remove_signing_limits"),
                "set-limit-signers": Entry("account.signing_limits:set_limit_signers"),
                "set-signing-limits": Entry("account.signing_limits:set_signing_limits"),
                "signing-limits": Entry("account.signing_limits:show_signing_limits"),
                "statement": Entry("account.history:statement"),
            },
        ),
        "payees": Entry("payees.commands:app", "Manage your bank's payee directory."),
        "keys": Entry("keys.commands:app", "Manage keys in keystore files and PKCS#11 tokens."),
        "approval": Entry(
            "approval.commands:app", "Approve or decline transactions that need several signatures."
        ),
    },
    "Authorizations and deals": {
        "authorize": Entry(
            "instructions.commands:authorize", "Reserve funds that the payee can capture later."
        ),
        "capture": Entry(
            "instructions.commands:capture", "Capture all or part of an authorized amount."
        ),
        "void": Entry(
            "instructions.commands:void",
            "Cancel an authorization and return its funds to the payer.",
        ),
        "authorizations": Entry(
            "instructions.commands:authorizations",
            "List the open authorizations of your account, oldest first.",
        ),
        "split": Entry("instructions.commands:split", "Pay several accounts in one transaction."),
        "deal": Entry(
            "deal.commands:app", "Exchange assets atomically: either all legs settle or none do."
        ),
    },
    "Treasury": {
        "queue": Entry(
            "queue.commands:app", "Send and manage payments that queue until funds arrive."
        ),
        "calendar": Entry(
            "calendar.commands:app", "Show, set and extend an asset's business days."
        ),
        "liquidity": Entry(
            "liquidity.commands:liquidity_app",
            "Estimate the liquidity that a day of payments needs.",
        ),
    },
    "Compliance": {
        "compliance": Entry(
            "compliance.commands:compliance_app",
            "Check a bank's screening and monitoring.",
            extra=FRAUD,
        ),
        "holds": Entry("waiting.commands:app", "List, release and deny payments held for review."),
        "controls": Entry(
            "controls.commands:app", "Restrict accounts, link customers and seize funds."
        ),
        "rules": Entry(
            "rules.commands:rules_app", "Test proposed AML limits against past payments."
        ),
        "fraud": Entry(
            "fraud.commands:fraud_app",
            "Score payments for fraud, and train, evaluate and approve the models.",
            extra=FRAUD,
            subcommands={
                "install": Entry("systemd.commands:install_fraud"),
                "screening": Entry("fraud.screening:screening_app"),
                "rules": Entry("fraud.rules:monitoring_app"),
            },
        ),
        "hits": Entry("hits.commands:app", "Review, clear and confirm sanctions screening hits."),
        "cases": Entry(
            "cases.commands:cases_app", "Verify exported compliance cases, and read the access log."
        ),
        "personal-data": Entry(
            "personal_data.commands:people_app",
            "Show, export and erase the personal data stored about a person.",
            extra=BOOKS,
            subcommands={"certify": Entry("personal_data.erasure_certificates:certify")},
        ),
    },
    "Governance": {
        "change": Entry(
            "change.commands:change", "Change AML limits, account tiers, assets or roles."
        ),
        "issue": Entry("account.commands:issue", "Issue new units of an asset."),
        "redeem": Entry(
            "instructions.commands:redeem", "Destroy units of an asset that you issued and hold."
        ),
        "members": Entry(
            "members.commands:app",
            "Add, remove or replace validators.",
            subcommands={
                "replace": Entry("node.membership:replace_validator"),
                "rotate-keys": Entry("node.membership:rotate_keys"),
            },
        ),
    },
    "Bank and scheme operators": {
        "bank": Entry(
            "bank.commands:app",
            "Set up, run and check your bank, and manage the member banks.",
            subcommands={
                "show": Entry("bank.standing:show"),
                "admit": Entry("bank.admission:admit"),
                "amend": Entry("bank.amendment:amend"),
                "unlist": Entry("bank.amendment:unlist"),
                "suspend": Entry("bank.suspension:suspend"),
                "reinstate": Entry("bank.standing:reinstate"),
                "leave": Entry("bank.standing:leave"),
                "cancel-leave": Entry("bank.standing:cancel_leave"),
                "change-asset": Entry("bank.standing:change_asset"),
                "recovery": Entry("bank.recovery:app"),
                "list": Entry("bank.list_command:list_banks"),
                "setup": Entry(
                    "bank.setup_command:set_up_bank",
                    "Set up your bank from bank.toml.",
                    extra=FRAUD,
                ),
                "run": Entry("bank.operations:run", "Run your bank's services.", extra=FRAUD),
                "check": Entry("bank.operations:check", "Check your bank.", extra=FRAUD),
                "backup": Entry("bank.operations:backup", "Back up your bank.", extra=FRAUD),
                "restore": Entry("bank.restore_command:restore", "Restore your bank.", extra=FRAUD),
                "move-database": Entry(
                    "bank.operations:move_database",
                    "Move your bank from SQLite to PostgreSQL.",
                    extra=FRAUD,
                ),
                "install": Entry("bank.operations:install", "Install the services.", extra=FRAUD),
                "kubernetes": Entry(
                    "bank.operations:export_for_kubernetes",
                    "Write the Helm chart, values and Secrets.",
                    extra=FRAUD,
                ),
            },
        ),
        "network": Entry(
            "bootstrap.commands:network_app",
            "Found or join a network, and manage its tokens, addresses and protocol level.",
            subcommands={
                "found": Entry("founding.pilot:found"),
                "invite": Entry("founding.joining:invite"),
                "join": Entry("founding.joining:join"),
                "charter": Entry("founding.commands:write_charter"),
                "describe": Entry("founding.describe:describe"),
                "countersign": Entry("founding.commands:countersign"),
                "launch": Entry("founding.commands:launch"),
                "renew-certificate": Entry("site.credentials:renew_certificate"),
                "revoke-token": Entry("site.credentials:revoke_token"),
                "rotate-issuer": Entry("site.credentials:rotate_issuer"),
                "move": Entry("site.addresses:move"),
                "refresh": Entry("site.addresses:refresh"),
                "trust": Entry("trust.commands:update_trust"),
                "fallback": Entry("node.fallback:set_fallback"),
                "remove-fallback": Entry("node.fallback:remove_fallback"),
                "alarms": Entry("alerts.commands:write_alarms"),
                "level": Entry("level.commands:app"),
                "edge": Entry("edge.commands:edge_app"),
            },
        ),
    },
    "Node operators": {
        "node": Entry(
            "node.commands:node_app",
            "Run and manage a validator node.",
            subcommands={
                "reload": Entry("node.commands:reload"),
                "rekey": Entry("node.encryption:rekey"),
                "encrypt": Entry("node.encryption:encrypt"),
                "encrypt-keys": Entry("node.encryption:encrypt_keys"),
                "decrypt-keys": Entry("node.encryption:decrypt_keys"),
                "install": Entry("systemd.commands:install_node"),
                "prepare": Entry("onboarding.commands:prepare"),
                "add-peer": Entry("onboarding.commands:add_peer"),
                "host-bank": Entry("onboarding.commands:host_bank"),
                "stop-hosting": Entry("onboarding.commands:stop_hosting"),
            },
        ),
        "observer": Entry(
            "node.commands:observer_app",
            "Run an observer: a read-only node that verifies every block.",
            subcommands={"install": Entry("systemd.commands:install_node")},
        ),
        "status": Entry(
            "status.commands:status", "Show each node's height, view, leader, state root and lag."
        ),
        "why-stalled": Entry(
            "node.diagnostics:why_stalled",
            "Show which validators the node is waiting for, for how long, and how to unblock it.",
        ),
        "doctor": Entry(
            "doctor.commands:doctor",
            "Start a diagnosis: check this machine, your node and your bank, and suggest fixes.",
        ),
        "ledger": Entry(
            "ledger.commands:ledger_app",
            "Verify, repair, back up, restore and compare a node's ledger.",
        ),
        "recover": Entry(
            "recover.commands:recover_app",
            "Resume a network after too many validators have lost their disks.",
        ),
    },
    "Services and integrations": {
        "books": Entry(
            "books.commands:books_app",
            "Run the books service (the indexer): history, statements, streams and web pages.",
            extra=BOOKS,
            subcommands={"install": Entry("systemd.commands:install_books")},
        ),
        "iso": Entry(
            "iso.commands:app",
            "Validate ISO 20022 messages and run the gateway.",
            subcommands={
                "run": Entry("iso.gateway:run_iso"),
                "descriptor": Entry("iso.gateway:create_gateway_descriptor"),
                "rotate-keys": Entry("iso.gateway:rotate_gateway_keys"),
                "trust": Entry("iso.gateway:trust_gateway"),
                "prove": Entry("iso.gateway:prove_message"),
                "resolve": Entry("iso.gateway:resolve_message"),
                "trace": Entry("iso.gateway:trace_payment"),
                "sample": Entry("iso.sample:print_sample"),
                "send": Entry("iso.gateway:send_messages"),
                "fetch": Entry("iso.gateway:fetch_messages"),
                "install": Entry("systemd.commands:install_hub"),
                "report": Entry("iso.report:report"),
            },
        ),
        "relay": Entry(
            "relay.commands:relay_app",
            "Publish payments from the books database to Kafka as CloudEvents.",
            extra=EVENTS,
            subcommands={"install": Entry("systemd.commands:install_relay")},
        ),
        "directory": Entry("directory.commands:app", "Verify the signed list of banks."),
        "reserve": Entry(
            "reserve.commands:app",
            "Back an asset with an account in an RTGS, and verify reserve statements.",
            subcommands={"install": Entry("systemd.commands:install_reserve")},
        ),
        "web3": Entry(
            "web3.commands:web3_app",
            "Serve assets and payments to Ethereum wallets, explorers and libraries.",
            extra=BOOKS,
            subcommands={"install": Entry("systemd.commands:install_web3")},
        ),
    },
    "Auditors": {
        "receipt": Entry("receipt.commands:app", "Fetch and verify proofs of payment outcomes."),
        "record": Entry(
            "record.commands:app", "Fetch and verify state records, such as AML limits."
        ),
        "checkpoint": Entry(
            "checkpoint.commands:app",
            "Show and verify quorum-signed checkpoints of the ledger history.",
            subcommands={"show": Entry("checkpoint.show:show_checkpoint")},
        ),
        "evidence": Entry(
            "evidence.commands:app",
            "List and verify evidence of double-signing by validators.",
            subcommands={"list": Entry("node.diagnostics:list_evidence")},
        ),
        "audit": Entry(
            "audit.commands:audit_app", "Re-execute, export and verify the ledger history."
        ),
    },
}
"""The top-level commands under the headings of `tallystick --help`, in display order."""

COMMANDS: Final[Mapping[str, Entry]] = {
    name: entry for section in SECTIONS.values() for name, entry in section.items()
}
"""Every top-level command."""
