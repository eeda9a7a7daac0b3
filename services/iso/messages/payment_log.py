"""Logs what happens to each payment, under its id and UETR.

Only codes and fixed texts are logged. The explanation of a rejection can quote the message, so it
goes only to the sender. No line depends on a screening result beyond what the payment hub receives.
"""

import re
from typing import Final

from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.server.process.log_setup import CachedLogger
from tallystick.services.iso.messages.payment_status import REJECTED, SETTLED, Verdict

FILE_START_BYTES: Final = 256 * 1024
"""How much of a rejected file is searched for UETRs."""
_UETR: Final = re.compile(rb"UETR>\s*([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})", re.IGNORECASE)

_log = CachedLogger("iso")


def log_payment(event: str, payment_id: bytes, uetr: str | None = None, **fields: object) -> None:
    """Log an event of a payment. `uetr` is needed only if the id does not contain it."""
    if parsed := parse_uetr_id(payment_id):
        uetr = parsed.uetr
    _log.get().info(event, payment=payment_id.hex(), uetr=uetr, **fields)


def log_status(payment_id: bytes, uetr: str | None, verdict: Verdict) -> None:
    """Log a status that the payment hub has been sent."""
    if verdict.status == SETTLED:
        log_payment("payment settled", payment_id, uetr, position=verdict.entry)
    elif verdict.status == REJECTED:
        log_payment("payment rejected", payment_id, uetr, reason=verdict.reason)
    else:
        log_payment("payment pending", payment_id, uetr)


def log_file_rejection(reason: str, response_id: str, content: bytes) -> None:
    """Log a rejected file or request with its first UETRs. Its XML may be malformed."""
    uetrs = [uetr.decode().lower() for uetr in _UETR.findall(content, 0, FILE_START_BYTES)]
    _log.get().warning("file rejected", reason=reason, response=response_id, uetrs=uetrs)


def log_retry(payment_id: bytes, explanation: str) -> None:
    """Log that a message will be processed again. What follows a colon in the explanation is left
    out, because it can come from a node or from another bank.
    """
    log_payment("payment will be retried", payment_id, why=explanation.partition(":")[0])
