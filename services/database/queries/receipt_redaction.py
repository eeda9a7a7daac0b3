"""Decides which receipts a caller gets from the books service, and redacts them.

Findings are removed from version 2 receipts, which verify without them. A version 1 receipt has
its findings in the signed outcome, so it is returned whole or withheld.
"""

from typing import Final

from tallystick.network.proofs.receipts import Receipt, redact_for_customer, strip_findings
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Attest, Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND, decode_canonical
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import (
    AML_REJECTION_REASONS,
    VISIBLE_DETAILS,
    PaymentDetail,
    Viewer,
    ViewerSide,
)

_ATTEST: Final = NUMBER_BY_KIND[Attest]
_ORDER_KINDS: Final = (NUMBER_BY_KIND[Restrict], NUMBER_BY_KIND[Seize])
_WITHHELD_MESSAGE: Final = "This token cannot read this receipt. Ask your bank for it."
_LEVEL_1_MESSAGE: Final = (
    "This receipt is from protocol level 1 and contains AML findings that cannot be removed, so a"
    " token that is bound to accounts cannot read it. Ask your bank for it."
)


def can_read_receipt(viewer: Viewer, payment: IndexedPayment) -> bool:
    """Return whether the caller's relationship to a payment entitles them to its unredacted
    receipt. The receipt's contents are not examined.
    """
    payer, payee = payment.payer, payment.payee
    payee_fields = (None, None) if payee is None else (payee.account, payee.participant)
    return PaymentDetail.RECEIPT in _get_visible_details(
        viewer.get_payment_relationship(payer.account, payer.participant, *payee_fields),
        payment.kind,
    )


def fetch_visible_receipt(
    snapshot: ReadSnapshot, viewer: Viewer, payment: IndexedPayment | LedgerPosition
) -> Receipt:
    """Return the receipt of a payment that the viewer may see, redacted for them.

    Raises:
        Refused: FORBIDDEN if the receipt is withheld.
    """
    position = payment if isinstance(payment, LedgerPosition) else payment.place
    receipt = build_receipt_at(snapshot.connection, position)
    visible_receipt = redact_receipt(snapshot, viewer, receipt)
    if visible_receipt is None:
        raise Refused(
            RejectReason.FORBIDDEN,
            _LEVEL_1_MESSAGE if receipt.outcome.findings else _WITHHELD_MESSAGE,
        )
    return visible_receipt


def redact_receipt(snapshot: ReadSnapshot, viewer: Viewer, receipt: Receipt) -> Receipt | None:
    """Redact a receipt for a viewer who may see the payment. Return None if it must be withheld."""
    if viewer.everything:
        return receipt
    payer = receipt.outcome.account
    side = viewer.get_payment_relationship(
        payer, lookup_account_bank(snapshot, payer), payee=None, payee_bank=None
    )
    if side is ViewerSide.NOBODY:  # they may see the payment, so they are on the payee's side
        side = ViewerSide.PAYEE if viewer.is_customer else ViewerSide.PAYEE_BANK
    if side is ViewerSide.PAYER_BANK and _targets_other_banks_account(snapshot, viewer, receipt):
        return None
    visible_details = _get_visible_details(side, receipt.outcome.kind)
    if PaymentDetail.RECEIPT in visible_details:
        return receipt if PaymentDetail.FINDINGS in visible_details else strip_findings(receipt)
    is_aml_rejection = BY_NUMBER.get(receipt.outcome.reason) in AML_REJECTION_REASONS
    if PaymentDetail.REDACTED_RECEIPT in visible_details and not is_aml_rejection:
        return redact_for_customer(receipt)
    return None


def _targets_other_banks_account(snapshot: ReadSnapshot, viewer: Viewer, receipt: Receipt) -> bool:
    """Return whether a receipt restricts or debits another bank's account.

    The bank that hosts the freeze authority's account learns of an order only if it concerns one of
    its own accounts.
    """
    if receipt.outcome.kind not in _ORDER_KINDS:
        return False
    order = decode_canonical(receipt.transaction)
    if not isinstance(order, Restrict | Seize) or not order.by_authority:
        return False
    accounts = [order.holder]
    if isinstance(order, Seize) and not receipt.outcome.reason:
        accounts.append(order.creditor)
    return all(lookup_account_bank(snapshot, account) != viewer.bank for account in accounts)


def _get_visible_details(side: ViewerSide, kind: int) -> frozenset[PaymentDetail]:
    """Return the transaction details that a party, such as the payer or the payee's bank, may see
    for this transaction type.

    An attestation, such as a fraud score, can concern any bank's payment, so the bank that hosts
    the attestation service's account does not get its receipt.
    """
    return (
        frozenset() if kind == _ATTEST and side is ViewerSide.PAYER_BANK else VISIBLE_DETAILS[side]
    )
