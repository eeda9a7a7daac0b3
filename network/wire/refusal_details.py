"""Decodes the facts that released servers send only in a refusal's `detail`.

These texts are a wire format: they never change, and only this module reads them. A new fact gets
its own member of the problem document instead.
"""

import re
from typing import Final

from tallystick.network.wire.reason_codes import RejectReason

SECOND_SIGNATURE_DETAIL: Final = "One signature is not enough: "
"""The start of a WRONG_KEYS refusal's detail if a valid key needs a second signer.

This case has no separate code. Released clients distrust a node that refuses with an unknown
code, and their verifiers assume that an unknown reason uses up the transaction's id.
"""


def needs_second_signature(reason: RejectReason, detail: str) -> bool:
    """Return whether a transaction was refused because one valid signature is not enough."""
    return reason is RejectReason.WRONG_KEYS and detail.startswith(SECOND_SIGNATURE_DETAIL)


def parse_refused_field(detail: str) -> str | None:
    """Return the path of the request's field that the server found invalid or unknown, if any."""
    match = re.match(r"([A-Za-z0-9_.]+): ", detail)
    return None if match is None else match[1]


def parse_transaction_quota(detail: str) -> int | None:
    """Return the quota of a node whose problem documents lack `transactions_max`."""
    match = re.search(r"quota is ([1-9][0-9]{0,8}) transactions per second", detail)
    return None if match is None else int(match[1])
