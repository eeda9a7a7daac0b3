"""Tells the books under which references somebody has paid: on the ledger stands a digest of each, from which no list could show it."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from tallystick.network.card_numbers import card_numbers_among
from tallystick.network.proofs.payment_details import is_reference
from tallystick.wallet.errors import WalletError

if TYPE_CHECKING:
    from tallystick.network.wire.ids import AccountId, PaymentId
    from tallystick.wallet.client import Wallet

NOTING_S: Final = 3.0
"""Nobody waits longer for it: what has been paid is paid."""


async def note_references(
    wallet: "Wallet", named: "Iterable[tuple[AccountId, PaymentId, str]]"
) -> None:
    """Note those texts that are references, if the network has books that take them."""
    wanted = [each for each in named if is_reference(each[2])]
    for number in reversed(card_numbers_among([text for _, _, text in wanted])):
        del wanted[
            number
        ]  # paid before by a release that took it; the books refuse all for one of them
    if wanted and wallet.network.books:
        with suppress(WalletError, TimeoutError):
            async with asyncio.timeout(NOTING_S):
                await wallet.books.note_references(wanted)
