"""Stores the names and the customer of a payment again, after a restore has lost them.

A resent message is evidence only if it is the one that was paid. Its amount and payee must match,
and the payee's bank must acknowledge it with the commitment that the payment carries.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from sqlalchemy import Connection

from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Instruction, Leg, Payment
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.database.store import customer_payments
from tallystick.services.iso.payment.customer_check import CustomerCheck, OutgoingPayment
from tallystick.services.iso.payment.ledger_status import LedgerStatus
from tallystick.services.iso.payment.payment_records import store_records
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, Route
from tallystick.services.iso.payment.payment_signer import SigningTerms
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.iso.screening.screener import MessageScreening
from tallystick.services.iso.status.comparison import get_id_status
from tallystick.services.iso.status.lookups import Lookups, PaymentUse, Settlement, get_receipt
from tallystick.wallet.client import Wallet


@dataclass(frozen=True, slots=True)
class LostRecords:
    """Completes the records of one account's pending payments."""

    wallet: Wallet
    statuses: LedgerStatus
    customers: CustomerCheck
    screening: MessageScreening

    async def recover(self, payments: Sequence[PaymentWithRow], lookups: Lookups) -> None:
        """Store what is missing for those of these payments that are held, queued or settled."""
        if self.customers.limits.limits:
            await self._count_settled(payments, lookups)
        database = self.customers.books.database
        ids = [row.key for row, _ in payments if get_id_status(lookups[row.key]).is_waiting]
        lost_ids = await database.read(self._find_lost_ids, ids) if ids else set()
        lost = [payment for payment in payments if payment[0].key in lost_ids]
        matching = []
        for row, message, route, amount in await self.statuses.resolve_payments(lost):
            receipt = get_receipt(lookups[row.key])
            interim = receipt.interim if receipt else None
            raw = row.signed or (None if interim is None else interim.receipt.transaction)
            if not (raw and isinstance(route, Route) and isinstance(amount, Amount)):
                continue
            transaction = decode(raw)
            leg = Leg(self.wallet.account, route.payee, amount.currency, amount.minor)
            if isinstance(transaction, Instruction | Payment) and own_legs(transaction) == (leg,):
                until_ms = max(transaction.valid_until_ms, getattr(transaction, "settle_by_ms", 0))
                terms = SigningTerms(until_ms, 0, may_hold=True)
                root = ZERO if row.signed else transaction.request
                matching.append(RoutedPayment(row, message, amount, route, terms, root))
        if verified := await self.statuses.verify_commitments(matching):
            outgoing = [item.describe(self.wallet.terms.exponents) for item in verified]
            _, unsaved = await self.customers.find_rejections(self.wallet.account, outgoing)
            verified = [replace(item, customer=unsaved.get(item.row.key)) for item in verified]
            await database.write_durably(
                store_records, self.screening, self.wallet.account, verified
            )

    async def _count_settled(self, payments: Sequence[PaymentWithRow], lookups: Lookups) -> None:
        uses = {id_: use for id_, use in lookups.items() if isinstance(use, PaymentUse)}
        times = {
            id_: use.outcome.time_ms
            for id_, use in uses.items()
            if isinstance(use.outcome, Settlement)
        }
        settled = [item for item in payments if item[0].key in times and not item[0].signed]
        exponents = self.wallet.terms.exponents
        if outgoing := [
            OutgoingPayment(row.key, message, amount, exponents[amount.currency], may_hold=False)
            for row, message, _, amount in await self.statuses.resolve_payments(settled)
            if isinstance(amount, Amount) and amount == uses[row.key].amount
        ]:
            await self.customers.count_settled(self.wallet.account, outgoing, times)

    def _find_lost_ids(self, connection: Connection, ids: Sequence[bytes]) -> set[bytes]:
        payer, rows = self.wallet.account, customer_payments.load_customer_payments(connection, ids)
        unnamed_ids = self.screening.find_unnamed_ids(connection, payer, ids)
        return unnamed_ids | {id_ for id_ in ids if (id_, payer) not in rows}
