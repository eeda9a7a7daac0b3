"""Uploads payment references to the books service. The ledger stores only their hashes, so payment
lists could not show them otherwise.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from tallystick.network.card_numbers import find_texts_with_card_numbers
from tallystick.network.proofs.payment_details import is_free_text_reference
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError

UPLOAD_TIMEOUT_S: Final = 3.0
"""Timeout for the upload. It is short because the payments do not depend on it."""


async def upload_references(
    wallet: Wallet, payments: Iterable[tuple[AccountId, PaymentId, str]]
) -> None:
    """Upload human-readable payment ids, such as invoice numbers, to the books service so that
    payment lists can show them.

    Do nothing if the network has no books service. Errors are ignored.
    """
    references = [
        (account, id_, text) for account, id_, text in payments if is_free_text_reference(text)
    ]
    # An older release allowed card numbers, and one would make the books service reject the batch.
    card_number_indexes = find_texts_with_card_numbers([text for _, _, text in references])
    for index in reversed(card_number_indexes):
        del references[index]
    if references and wallet.books.known:
        with suppress(WalletError, TimeoutError):
            async with asyncio.timeout(UPLOAD_TIMEOUT_S):
                await wallet.books.store_references(references)
