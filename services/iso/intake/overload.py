"""Recognizes the usual request without parsing it, so that refusing it takes little CPU time.

The result decides only whether an overloaded gateway asks the hub to send the request again.
"""

import re
from typing import Final

from tallystick.network.proofs.uetr_ids import derive_payment_id

_UETR: Final = re.compile(
    rb"UETR>([0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12})<"
)
_SINGLE_TRANSFER: Final = {b"Document>": 1, b"FIToFICstmrCdtTrf>": 2, b"CdtTrfTxInf>": 2}
"""How often each tag ends in a pacs.008 with one payment."""


def guess_payment_id(body: bytes) -> bytes | None:
    """Return the ledger id of a request that seems to be one pacs.008 payment with a UETR."""
    if any(body.count(tag) != count for tag, count in _SINGLE_TRANSFER.items()):
        return None
    uetrs = _UETR.findall(body)
    return derive_payment_id("pacs.008", uetrs[0].decode()) if len(uetrs) == 1 else None
