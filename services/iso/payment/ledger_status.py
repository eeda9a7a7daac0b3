"""Determines a stored payment's status from the ledger transaction that has used its id.

That transaction may be the payment itself, a marker, or a different payment with the same UETR.
"""

from collections.abc import Iterable, Mapping, Sequence

from tallystick.common.errors import OperationalError, fail_invariant
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.db.connections import Database
from tallystick.services.iso.messages.message_ids import get_uetr, list_message_keys
from tallystick.services.iso.messages.payment_status import (
    DUPLICATE_UETR,
    PENDING,
    REJECTED,
    SETTLED,
    UNKNOWN_CURRENCY,
    Verdict,
    decode_refusal_note,
    gateway_rejection_status,
)
from tallystick.services.iso.payment.amounts import resolve_ledger_amount
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck, EarlierTransaction
from tallystick.services.iso.payment.payment_routes import (
    PaymentWithRow,
    Route,
    Routing,
    StatusesByMessage,
)
from tallystick.services.iso.store import message_store
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.marker_transactions import REJECTION_PREFIX
from tallystick.wallet.errors import WalletError

ResolvedPayment = tuple[message_store.MessageRow, Message, Route | Verdict, Amount | Verdict]


class LedgerStatus:
    """Looks up stored payments on the ledger, and compares them with what it finds."""

    def __init__(
        self, wallet: Wallet, duplicate_check: DuplicateCheck, database: Database, routing: Routing
    ) -> None:
        self._wallet = wallet
        self._duplicate_check = duplicate_check
        self._database = database
        self._routing = routing

    async def find_earlier_transactions(
        self, payments: Sequence[PaymentWithRow], other_ids: Iterable[bytes] = ()
    ) -> dict[bytes, EarlierTransaction]:
        """Look up the ledger transactions that have already used these payments' ids, and return
        them by each payment's database key. `other_ids` share the lookup.

        Earlier releases derived another id from an order without a UETR. That id counts too, unless
        the database has a message under it, which is then a different order.
        """
        aliases = {
            (row.key, alias)
            for row, message in payments
            if message.order and get_uetr(message) is None
            for alias in list_message_keys(message)
            if alias != row.key
        }
        alias_keys = {alias for _, alias in aliases}
        if alias_keys:
            alias_keys -= (
                await self._database.read(message_store.find_messages, alias_keys)
            ).keys()
        keys = {row.key for row, _ in payments}.union(other_ids)
        earlier = await self._duplicate_check.find_earlier_transactions([*keys, *alias_keys])
        used = {key: earlier[key] for key in keys if key in earlier}
        for key, alias in aliases:
            is_unresolved = key not in used or used[key].verdict.status == REJECTED
            if is_unresolved and alias in alias_keys and alias in earlier:
                used[key] = earlier[alias]
        contested = [
            item for item in payments if item[0].key in used and used[item[0].key].other_payments
        ]
        for row, _, route, amount in await self.resolve_payments(contested):
            others = used[row.key].other_payments
            # A signed payment has already passed this check.
            if row.signed or not any(_may_be_same(other, route, amount) for other in others):
                self._duplicate_check.cleared_ids.put(row.key, None)
                del used[row.key]
        return used

    async def resolve_statuses(
        self, payments: Sequence[PaymentWithRow], used: Mapping[bytes, EarlierTransaction]
    ) -> StatusesByMessage:
        """Determine the status of each payment from the ledger transaction that has already used
        its id.
        """
        verdicts: StatusesByMessage = {}
        unsigned = []
        for row, message in payments:
            earlier = used[row.key]
            if earlier.is_unknown or decode_refusal_note(earlier.note):
                verdicts[row.number] = earlier.verdict
            elif row.signed is not None:
                verdicts[row.number] = _status_for_used_id(
                    earlier, *_decode_amount_and_payee(row.signed)
                )
            else:
                unsigned.append((row, message))
        for row, _, route, amount in await self.resolve_payments(unsigned):
            payee = route.payee if isinstance(route, Route) else None
            verdicts[row.number] = _status_for_used_id(used[row.key], amount, payee)
        return verdicts

    async def resolve_payments(self, payments: Sequence[PaymentWithRow]) -> list[ResolvedPayment]:
        """Return each payment with its destination account and its amount in the ledger's minor
        units. If a currency is unknown, the ledger's asset list is reloaded first.
        """
        if not payments:
            return []
        wallet = self._wallet
        messages = [message for _, message in payments]
        amounts = [resolve_ledger_amount(message, wallet.terms.exponents) for message in messages]
        if any(
            isinstance(amount, Verdict) and amount.reason == UNKNOWN_CURRENCY for amount in amounts
        ):
            try:
                await wallet.learn_assets()
            except WalletError as error:
                raise OperationalError(
                    f"cannot read the list of assets (currencies) from the ledger: {error.sentence}"
                ) from None
            amounts = [
                resolve_ledger_amount(message, wallet.terms.exponents) for message in messages
            ]
        routes = await self._routing.resolve_routes(messages)
        return list(zip((row for row, _ in payments), messages, routes, amounts, strict=True))


def _may_be_same(
    other: EarlierTransaction, route: Route | Verdict, amount: Amount | Verdict
) -> bool:
    """Return whether another account's payment may be this one. Only a return's payee is certain,
    because the payee directory may have changed.
    """
    if other.is_unknown or other.note.startswith(REJECTION_PREFIX):
        return True
    if isinstance(route, Route) and route.original and route.payee != other.payee:
        return False
    return Amount(other.asset or "", other.amount_minor or 0) == amount


def _decode_amount_and_payee(raw: bytes) -> tuple[Amount, bytes]:
    """Return the amount and the payee of a signed payment."""
    legs = own_legs(decode(raw))
    if len(legs) != 1:
        fail_invariant("the store holds signed bytes that are not a payment")
    return Amount(legs[0].asset, legs[0].amount_minor), legs[0].creditor


def _status_for_used_id(
    earlier: EarlierTransaction, amount: Amount | Verdict, payee: bytes | None
) -> Verdict:
    """Return the status to report for a message whose payment id an earlier ledger payment has
    already used.

    The payee directory may have changed since, so a different payee does not prove that it was a
    different payment.
    """
    if not earlier.verdict.is_final:
        return earlier.verdict
    requested = None if isinstance(amount, Verdict) else (amount.currency, amount.minor)
    if requested != (earlier.asset, earlier.amount_minor):
        return gateway_rejection_status(
            DUPLICATE_UETR,
            "This UETR was already used for a different payment, which is not affected.",
        )
    if payee == earlier.payee or earlier.verdict.status != SETTLED:
        return earlier.verdict
    account = (earlier.payee or b"").hex()
    text = (
        f"Do not pay again: this UETR and amount have settled to {account}. The payee directory "
        "does not list that account for this payee."
    )
    return Verdict(PENDING, None, text)
