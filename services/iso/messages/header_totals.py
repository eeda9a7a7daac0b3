"""Lists the forms of a pacs.008 that differ only in the optional totals of its group header.

A payment from a batch keeps the batch's `CtrlSum` and `TtlIntrBkSttlmAmt`, reduced to its own
amount. The same payment may lack them when it is resent alone. Fingerprints, claims and commitments
cover the header and are permanent, so a comparison tries each form instead of dropping the totals.
"""

import re
from dataclasses import replace
from itertools import product
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.pain001_splitter import format_totals
from tallystick.network.iso20022.values import CustomerTransfer

_TOTALS: Final = re.compile(
    rb"(?<=</NbOfTxs>)(?:<CtrlSum>[^<]*</CtrlSum>)?(?:<TtlIntrBkSttlmAmt [^<]*</TtlIntrBkSttlmAmt>)?"
)


def list_equivalent_messages(message: Message) -> list[Message]:
    """Return a message, followed by its forms with other totals."""
    if not isinstance(message.content, CustomerTransfer):
        return [message]
    control_sum, total = format_totals(message.content.amount)
    documents = (
        _TOTALS.sub(b"".join(elements), message.canonical, count=1)
        for elements in product((b"", control_sum), (b"", total))
    )
    others = (document for document in documents if document != message.canonical)
    return [message, *(replace(message, canonical=document) for document in others)]
