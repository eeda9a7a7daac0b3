"""Determines a stored payment's status from the ledger transaction that has used its id.

That transaction may be the payment itself, a marker, or a different payment with the same UETR.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from tallystick.common.errors import OperationalError, fail_invariant
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.iso.interbank import bounds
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
from tallystick.services.iso.payment.fingerprints import load_fingerprints, match_settled_payment
from tallystick.services.iso.payment.payment_routes import (
    PaymentWithRow,
    Route,
    Routing,
    StatusesByMessage,
)
from tallystick.services.iso.payment.payment_signer import SigningTerms
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.marker_transactions import REJECTION_PREFIX
from tallystick.wallet.errors import WalletError

ResolvedPayment = tuple[message_store.MessageRow, Message, Route | Verdict, Amount | Verdict]

_OTHER_PAYMENT: Final = gateway_rejection_status(
    DUPLICATE_UETR,
    "This UETR was already used for a different payment, which is not affected.",
)
_MESSAGE_UNCONFIRMED: Final = Verdict(
    PENDING,
    None,
    "Do not pay again: this UETR and amount have settled. The payee's bank has not confirmed that "
    "it was for this message.",
)


class LedgerStatus:
    """Looks up stored payments on the ledger, and compares them with what it finds."""

    def __init__(
        self,
        wallet: Wallet,
        duplicate_check: DuplicateCheck,
        database: Database,
        routing: Routing,
        vault: Vault,
        bank: int,
        deliver: Callable[[int, Sequence[RoutedPayment]], Awaitable[Sequence[object]]] | None,
    ) -> None:
        self._wallet = wallet
        self._duplicate_check = duplicate_check
        self._database = database
        self._routing = routing
        self.vault, self._bank, self._deliver = vault, bank, deliver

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
                own = decode(row.signed)
                is_other = not earlier.commitment and own.valid_until_ms != earlier.valid_until_ms
                if is_other or own.payload_root != earlier.fingerprint:
                    unsigned.append((row, message))
            else:
                unsigned.append((row, message))
        terms = SigningTerms(self._wallet.now_ms(), bounds.CLOCK_MS, may_hold=False)
        unproven = []
        used = {row.key: used[row.key] for row, _ in unsigned}
        used = await load_fingerprints(self._duplicate_check, used)
        for row, message, route, amount in await self.resolve_payments(unsigned):
            earlier, payee = used[row.key], route.payee if isinstance(route, Route) else None
            verdict = verdicts.setdefault(row.number, _status_for_used_id(earlier, amount, payee))
            is_same = match_settled_payment(self.vault, message, earlier)
            if is_same or earlier.is_unknown:
                verdicts[row.number] = earlier.verdict
            elif verdict.status != SETTLED or (
                isinstance(route, Route) and route.is_ordered_return
            ):
                continue  # the gateway rebuilds such a return with the current date
            elif is_same is not None:
                verdicts[row.number] = _OTHER_PAYMENT
            elif (
                any(root := earlier.commitment)
                and isinstance(route, Route)
                and isinstance(amount, Amount)
            ):
                unproven.append(RoutedPayment(row, message, amount, route, terms, root))
        return verdicts | dict.fromkeys(
            await self._find_unconfirmed_messages(unproven), _MESSAGE_UNCONFIRMED
        )

    async def _find_unconfirmed_messages(self, payments: list[RoutedPayment]) -> set[int]:
        """Return the numbers of the messages that neither bank's store links to their payments."""
        keys = [Key(Side.SENT, item.route.bank, item.row.key) for item in payments]
        rows = await self._database.read(interbank_store.fetch_rows, keys) if keys else {}
        roots = {row.root for row in rows.values()}
        lost = [payment for payment in payments if payment.root not in roots]
        verified = await self.verify_commitments(lost)
        return {item.row.number for item in lost} - {item.row.number for item in verified}

    async def is_confirmed(self, payment: PaymentWithRow, earlier: EarlierTransaction) -> bool:
        """Return whether the payee's bank confirms that a settled payment was for this message."""
        ((row, message, route, amount),) = await self.resolve_payments([payment])
        if isinstance(route, Verdict) or isinstance(amount, Verdict):
            return False
        if _status_for_used_id(earlier, amount, route.payee).status != SETTLED:
            return False
        terms = SigningTerms(self._wallet.now_ms(), bounds.CLOCK_MS, may_hold=False)
        routed = RoutedPayment(row, message, amount, route, terms, earlier.commitment or ZERO)
        return any(item.evidence for item in await self.verify_commitments([routed]))

    async def verify_commitments(self, payments: list[RoutedPayment]) -> list[RoutedPayment]:
        """Return the payments, except those whose message the payee's bank does not confirm."""
        if self._deliver is None:
            return payments
        verified, by_bank = [], defaultdict(list)
        for payment in payments:
            if payment.root == ZERO or payment.route.bank == self._bank:
                verified.append(payment)
            else:
                by_bank[payment.route.bank].append(payment)
        for bank, sent in by_bank.items():
            for payment, result in zip(sent, await self._deliver(bank, sent), strict=True):
                if isinstance(result, interbank_store.Row) and result.root == payment.root:
                    verified.append(replace(payment, evidence=result))
        return verified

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
        return _OTHER_PAYMENT
    if payee == earlier.payee or earlier.verdict.status != SETTLED:
        return earlier.verdict
    account = (earlier.payee or b"").hex()
    text = (
        f"Do not pay again: this UETR and amount have settled to {account}. The payee directory "
        "does not list that account for this payee."
    )
    return Verdict(PENDING, None, text)
