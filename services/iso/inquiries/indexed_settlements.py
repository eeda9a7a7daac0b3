"""Confirms settled payments in bulk, because a receipt for each costs more than its payment did.

The books have verified the blocks, but a disaster recovery can drop one. A settlement therefore
counts only if f+1 validators state that the id's transaction is still at that position.
"""

from collections.abc import Sequence
from contextlib import suppress

from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.errors import Refused
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.payment.payment_lookup import (
    SAME_ID_MAX,
    SettledPayment,
    find_settled_payments,
)
from tallystick.services.iso.status.lookups import PaymentUse, Settlement
from tallystick.services.iso.store.offer_store import read_block_times
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError


async def confirm_settlements(
    books: Books, wallet: Wallet, ids: Sequence[bytes]
) -> dict[bytes, PaymentUse]:
    """Return the confirmed payments of the wallet's account. The other ids need a full lookup."""
    uses = {}
    with suppress(Refused, WalletError):
        for start in range(0, len(ids), SAME_ID_MAX):
            batch = ids[start : start + SAME_ID_MAX]
            times_ms = await books.run_query(_read_settlement_times, batch, wallet.account)
            if not times_ms:
                continue
            statements = await wallet.used_ids.query_validators(wallet.account, batch)
            for payment, time_ms in times_ms.items():
                use, place = statements.build_finding(payment.id).use, payment.place
                indexed = place.height, place.index, time_ms
                if use and (use.height, use.index, use.time_ms) == indexed:
                    amount = Amount(payment.asset, payment.amount_minor)
                    settlement = Settlement(time_ms, str(place))
                    uses[payment.id] = PaymentUse(settlement, payment.payee, amount)
    return uses


def _read_settlement_times(
    snapshot: ReadSnapshot, ids: Sequence[bytes], account: bytes
) -> dict[SettledPayment, int]:
    payments = find_settled_payments(snapshot, ids, account)
    times_ms = read_block_times(snapshot, [payment.position for payment in payments])
    return {payment: times_ms[payment.position] for payment in payments}
