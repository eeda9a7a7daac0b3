"""Decides whether a future date or an unstructured address is an error in a payment.

An error that `is_isolated` rejects only its payment, whose id is then looked up as usual. Any other
refuses the file, so a payment that may have been accepted before is accepted again.
"""

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.errors import Fault
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.postal_addresses import find_address_fault
from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.messages.execution_dates import value_date
from tallystick.services.iso.messages.message_ids import (
    derive_conflict_key,
    derive_message_key,
)
from tallystick.services.iso.messages.queue_terms import NOT_DUE
from tallystick.services.iso.payment.amounts import get_currency
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.payment_signer import PaymentSigner
from tallystick.services.iso.status.comparison import get_id_status
from tallystick.services.iso.status.lookups import Unknown, Unused
from tallystick.services.iso.store import message_store
from tallystick.services.sql.connections import Database


async def should_accept_early(
    signing: PaymentSigner,
    duplicate_check: DuplicateCheck,
    database: Database,
    message: Message,
    is_isolated: bool,
) -> bool:
    """Return whether to accept a future-dated payment, because it can wait or is a duplicate.

    Raises:
        OperationalError: The nodes cannot be reached, so neither is known.
    """
    if signing.schedules_orders and message.name.startswith("pain.001"):
        return True
    now_ms = signing.wallet.now_ms()
    terms = await signing.compute_terms(message, get_currency(message), now_ms)
    if terms is not NOT_DUE:
        return True
    return not is_isolated and await _may_be_duplicate(duplicate_check, database, message)


async def find_address_error(
    duplicate_check: DuplicateCheck, database: Database, message: Message, is_isolated: bool
) -> Fault | None:
    """Return the error for a payment's first unstructured address."""
    fault = find_address_fault(message)
    if fault and not is_isolated and await _may_be_duplicate(duplicate_check, database, message):
        return None
    return fault


async def _may_be_duplicate(
    duplicate_check: DuplicateCheck, database: Database, message: Message
) -> bool:
    """Return whether a message is stored, or its attempt's id is stored or used.

    Attempts that missed an earlier date are skipped, so that a later attempt's date is checked
    like a first one's.
    """
    first_id = derive_message_key(message)
    if await database.read(message_store.find_messages, [derive_conflict_key(first_id, message)]):
        return True
    for id_ in list_attempt_ids(first_id):
        row = (await database.read(message_store.find_messages, [id_])).get(id_)
        if row is not None and row.state is not State.ENDED:
            return True
        lookup = (await duplicate_check.look_up([id_]))[id_]
        if isinstance(lookup, Unknown) and row is None:
            raise OperationalError(f"cannot check whether a payment is new: {lookup.reason}")
        if not get_id_status(lookup).has_missed_date:
            return row is not None or not isinstance(lookup, Unused)
        missed_date = (await duplicate_check.fetch_missed_value_dates([id_])).get(id_)
        if missed_date is None or value_date(message) <= missed_date:
            return True
    return True
