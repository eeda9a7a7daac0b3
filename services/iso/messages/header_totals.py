"""Lists the forms of a pacs.008 or pacs.004 that differ only in the group header's totals.

A payment from a batch keeps the batch's control sum and settlement total, reduced to its own
amount. The same payment may lack them when it is resent alone. Fingerprints, claims and commitments
cover the header and are permanent, so a comparison tries each form instead of dropping the totals.
"""

import re
from dataclasses import replace
from itertools import product
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.pain001_splitter import format_totals
from tallystick.network.iso20022.values import CustomerTransfer, Return

_TOTALS: Final = re.compile(
    rb"(?<=</NbOfTxs>)(?:<CtrlSum>[^<]*</CtrlSum>)?(<GrpRtr>[^<]*</GrpRtr>)?"
    rb"(?:<(Ttl(?:Rtrd)?IntrBkSttlmAmt) [^<]*</\2>)?"
)


def list_equivalent_messages(message: Message) -> list[Message]:
    """Return a message, followed by its forms with other totals."""
    if not isinstance(message.content, CustomerTransfer | Return):
        return [message]
    control_sum, total = format_totals(message.content)
    if (totals := _TOTALS.search(message.canonical)) is None:
        return [message]
    head, tail = message.canonical[: totals.start()], message.canonical[totals.end() :]
    choices = [head], (b"", control_sum), [totals[1] or b""], (b"", total), [tail]
    documents = map(b"".join, product(*choices))
    others = (document for document in documents if document != message.canonical)
    return [message, *(replace(message, canonical=document) for document in others)]
