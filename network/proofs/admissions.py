"""Lists the banks that can be verified offline: the founders, and those with admission receipts."""

from contextlib import suppress
from functools import lru_cache

from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.proofs.trust import get_shared_trust
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Bank, Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangeBank
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.codec import decode


def list_known_banks(genesis: Genesis) -> Banks:
    """Return the founders and the banks whose admission receipts are in `trust.json`.

    A receipt that fails verification is ignored, so its bank can be verified only online.
    """
    admitted = []
    for receipt in get_shared_trust(genesis).admissions:
        with suppress(Refused):
            admitted.append(verify_admission(receipt, genesis))
    return Banks.of(genesis, admitted)


@lru_cache(maxsize=bounds.PARTICIPANTS_MAX)  # services create a wallet for each request
def verify_admission(receipt: Receipt, genesis: Genesis) -> Bank:
    """Return the bank that a receipt admits. Raises `Refused` if it proves no admission."""
    verdict = Verifier(genesis).receipt(receipt)
    require_proof(verdict.ok, verdict.checks[-1].sentence)
    change = decode(receipt.transaction)
    if not isinstance(change, ChangeBank) or change.action != BankAction.ADMIT:
        raise Refused(RejectReason.BAD_PROOF, "the transaction is not the admission of a bank")
    require_proof(receipt.outcome.status == Status.SETTLED, "the ledger rejected the admission")
    return Bank(ParticipantId(change.bank), change.name, change.keys, change.threshold, change.seed)
