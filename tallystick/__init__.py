"""The public Python API of Tallystick, a settlement network for banks in which every outcome can be
verified offline.

    from tallystick import LocalSigner, Wallet

Names are imported lazily (PEP 562), so importing `tallystick.network.wire` loads neither the wallet
nor an HTTP client.
"""

from typing import TYPE_CHECKING

__version__ = "0.7.0"
"""The package version. File formats and the node protocol are versioned separately."""

if TYPE_CHECKING:
    from tallystick import errors
    from tallystick.network.proofs.json_format import absence_to_bytes, receipt_to_bytes
    from tallystick.network.proofs.non_inclusion import NonInclusionProof, verify_absence
    from tallystick.network.proofs.receipts import Receipt
    from tallystick.network.proofs.verification_result import Verdict
    from tallystick.network.wire.genesis import Genesis
    from tallystick.network.wire.transactions.controls import RestrictionFlag
    from tallystick.network.wire.transactions.queues import BusinessDay
    from tallystick.wallet.blocking import BlockingWallet
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core import outcomes
    from tallystick.wallet.core.authorization import Authorization
    from tallystick.wallet.core.calendar_plan import OpeningHours, business_days
    from tallystick.wallet.core.control_builder import customer_pseudonym
    from tallystick.wallet.core.deal import Deal
    from tallystick.wallet.core.deal_status import DealState, DealStatus, PendingDeal
    from tallystick.wallet.core.outcomes import (
        Accepted,
        Expired,
        Interim,
        Outcome,
        Pending,
        Received,
        Rejected,
        Settled,
    )
    from tallystick.wallet.core.payee_credential import PayeeCredential
    from tallystick.wallet.core.payment_queue import Calendar, PaymentQueue, QueuedPayment
    from tallystick.wallet.core.payment_request import PaymentRequest, RequestVerdict
    from tallystick.wallet.errors import (
        NotAccepted,
        OutcomeUnknown,
        Unreachable,
        Untrusted,
        WalletError,
    )
    from tallystick.wallet.history.approvals import ApprovalBatch, ApprovalPending, ListedApproval
    from tallystick.wallet.history.entries import Entry, Statement
    from tallystick.wallet.history.pending_events import PendingEvent
    from tallystick.wallet.history.webhooks import Webhook, WebhookEvent, verify_webhook
    from tallystick.wallet.keys.external import ExternalSigner, open_signer
    from tallystick.wallet.keys.signers import LocalSigner, Signer
    from tallystick.wallet.payment_requests.status import RequestState, RequestStatus
    from tallystick.wallet.reads.node_reader import Balance
    from tallystick.wallet.transport.app_token import AppToken
    from tallystick.wallet.transport.endpoints import Timeouts
    from tallystick.wallet.transport.network_file import NetworkFile, load_genesis
    from tallystick.wallet.transport.request_ids import request_id
    from tallystick.wallet.verification.proof_files import (
        absence_from_bytes,
        receipt_from_bytes,
        verify_receipt,
    )

_HOMES = {
    "tallystick.network.proofs.non_inclusion": ("NonInclusionProof", "verify_absence"),
    "tallystick.network.proofs.json_format": ("absence_to_bytes", "receipt_to_bytes"),
    "tallystick.network.proofs.receipts": ("Receipt",),
    "tallystick.network.proofs.verification_result": ("Verdict",),
    "tallystick.network.wire.genesis": ("Genesis",),
    "tallystick.wallet.transport.app_token": ("AppToken",),
    "tallystick.wallet.blocking": ("BlockingWallet",),
    "tallystick.wallet.client": ("Wallet",),
    "tallystick.network.wire.transactions.controls": ("RestrictionFlag",),
    "tallystick.wallet.core.control_builder": ("customer_pseudonym",),
    "tallystick.wallet.core.authorization": ("Authorization",),
    "tallystick.network.wire.transactions.queues": ("BusinessDay",),
    "tallystick.wallet.core.calendar_plan": ("OpeningHours", "business_days"),
    "tallystick.wallet.core.payment_queue": ("Calendar", "PaymentQueue", "QueuedPayment"),
    "tallystick.wallet.core.deal": ("Deal",),
    "tallystick.wallet.core.deal_status": ("DealState", "DealStatus", "PendingDeal"),
    "tallystick.wallet.core.payee_credential": ("PayeeCredential",),
    "tallystick.wallet.core.payment_request": ("PaymentRequest", "RequestVerdict"),
    "tallystick.wallet.core.outcomes": (
        "Accepted",
        "Expired",
        "Interim",
        "Outcome",
        "Pending",
        "Received",
        "Rejected",
        "Settled",
    ),
    "tallystick.wallet.errors": (
        "NotAccepted",
        "OutcomeUnknown",
        "Unreachable",
        "Untrusted",
        "WalletError",
    ),
    "tallystick.wallet.verification.proof_files": (
        "absence_from_bytes",
        "receipt_from_bytes",
        "verify_receipt",
    ),
    "tallystick.wallet.history.approvals": ("ApprovalBatch", "ApprovalPending", "ListedApproval"),
    "tallystick.wallet.history.entries": ("Entry", "Statement"),
    "tallystick.wallet.history.pending_events": ("PendingEvent",),
    "tallystick.wallet.history.webhooks": ("Webhook", "WebhookEvent", "verify_webhook"),
    "tallystick.wallet.transport.network_file": ("NetworkFile", "load_genesis"),
    "tallystick.wallet.reads.node_reader": ("Balance",),
    "tallystick.wallet.transport.request_ids": ("request_id",),
    "tallystick.wallet.payment_requests.status": ("RequestState", "RequestStatus"),
    "tallystick.wallet.keys.external": ("ExternalSigner", "open_signer"),
    "tallystick.wallet.keys.signers": ("LocalSigner", "Signer"),
    "tallystick.wallet.transport.endpoints": ("Timeouts",),
}
"""Maps each module to the public names that it defines."""

_MODULES = {
    "errors": "tallystick.errors",
    "outcomes": "tallystick.wallet.core.outcomes",
    "web3": "tallystick.web3",
}
_HOME_OF = {name: home for home, names in _HOMES.items() for name in names}

__all__ = [
    "Accepted",
    "AppToken",
    "ApprovalBatch",
    "ApprovalPending",
    "Authorization",
    "Balance",
    "BlockingWallet",
    "BusinessDay",
    "Calendar",
    "Deal",
    "DealState",
    "DealStatus",
    "Entry",
    "Expired",
    "ExternalSigner",
    "Genesis",
    "Interim",
    "ListedApproval",
    "LocalSigner",
    "NetworkFile",
    "NonInclusionProof",
    "NotAccepted",
    "OpeningHours",
    "Outcome",
    "OutcomeUnknown",
    "PayeeCredential",
    "PaymentQueue",
    "PaymentRequest",
    "Pending",
    "PendingDeal",
    "PendingEvent",
    "QueuedPayment",
    "Receipt",
    "Received",
    "Rejected",
    "RequestState",
    "RequestStatus",
    "RequestVerdict",
    "RestrictionFlag",
    "Settled",
    "Signer",
    "Statement",
    "Timeouts",
    "Unreachable",
    "Untrusted",
    "Verdict",
    "Wallet",
    "WalletError",
    "Webhook",
    "WebhookEvent",
    "absence_from_bytes",
    "absence_to_bytes",
    "business_days",
    "customer_pseudonym",
    "errors",
    "load_genesis",
    "open_signer",
    "outcomes",
    "receipt_from_bytes",
    "receipt_to_bytes",
    "request_id",
    "verify_absence",
    "verify_receipt",
    "verify_webhook",
]


if not TYPE_CHECKING:  # Hidden from type checkers, which would otherwise accept any attribute name.

    def __getattr__(name: str) -> object:
        from importlib import import_module

        if name in _MODULES:
            value = import_module(_MODULES[name])
        elif name in _HOME_OF:
            value = getattr(import_module(_HOME_OF[name]), name)
        else:
            raise AttributeError(f"module 'tallystick' has no attribute {name!r}")
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return sorted([*globals(), *__all__])
