"""Refuses to send a transaction to a network below `REQUIRED_LEVEL`.

The wallet builds and checks transactions by the rules of that level. An older network accepts only
what it needs to reach the level, and to keep its money safe until then.
"""

import asyncio
from contextlib import suppress
from typing import Final

from tallystick.network.proofs.governance_records import GOVERNOR
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import NotFound, NotSent, OutcomeUnknown, WalletError
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.transport.endpoints import Endpoints

_ALLOWED_KINDS: Final = (
    kinds.RaiseLevel,
    # An upgrade of four validators needs all four, so a dead one is replaced first.
    kinds.ChangeMembers,
    kinds.ActivateSpare,
    kinds.LiftEpochLimit,
    kinds.ReplaceKeys,  # the governor must be able to sign
    kinds.Transfer,  # funds must not be trapped
    # Money that can move must be stoppable.
    kinds.Restrict,
    kinds.Decide,
)
_ALLOWED_BANK_ACTIONS: Final = (
    BankAction.SUSPEND,
    # A proposal of root keys takes effect after 7 days unless someone stops it.
    BankAction.OBJECT,
    BankAction.WITHDRAW_PROPOSAL,
)


def is_allowed_at_every_level(transaction: Transaction) -> bool:
    """Return whether the wallet also sends a transaction to a network below `REQUIRED_LEVEL`."""
    match transaction:
        case kinds.Resolve():
            return transaction.action != ResolveAction.CAPTURE
        case kinds.ChangeBank():
            return transaction.action in _ALLOWED_BANK_ACTIONS
        case kinds.Change():
            return _is_takeover(transaction)
    return isinstance(transaction, _ALLOWED_KINDS)


def _is_takeover(change: kinds.Change) -> bool:
    """Return whether the sender claims the governor's role and changes nothing else."""
    is_claim = [(role.role, role.holder) for role in change.roles] == [(GOVERNOR, change.account)]
    return is_claim and not (change.limits or change.tiers or change.assets)


class LevelGuard:
    """Checks the network's protocol level before one wallet sends a transaction.

    The level never decreases, so the guard costs no request once a node has reported
    `REQUIRED_LEVEL`, normally to `Wallet.connect`. The level is not verified, and the guard yields
    if no node reports one: the validators apply their own level's rules in any case.
    """

    def __init__(self, endpoints: Endpoints, reader: Reader) -> None:
        self._endpoints = endpoints
        self._reader = reader
        self._lookup_lock = asyncio.Lock()

    def reset_after_fork(self) -> None:
        """Forget the parent process's lookup after a fork."""
        self._lookup_lock = asyncio.Lock()

    async def check(self, signed: Signed, timeout_s: float | None, *, is_fresh: bool) -> None:
        """Raise an error unless the transaction may be sent. See `find_errors`."""
        errors = await self.find_errors({0: signed}, timeout_s, is_fresh=is_fresh)
        if errors:
            raise errors[0]

    async def find_errors(
        self, transactions: dict[int, Signed], timeout_s: float | None, *, is_fresh: bool
    ) -> dict[int, WalletError]:
        """Return an error for each transaction that must not be sent, under the same key.

        Unless `is_fresh`, which means signed for this call, the bytes may have been sent before.
        A transaction that a node knows is then let through, so that the caller gets its outcome.
        The error is `NotSent`, or `OutcomeUnknown` if that lookup fails.
        """
        if self._has_seen_required_level:
            return {}
        guarded = {key: signed for key, signed in transactions.items() if _is_guarded(signed)}
        if not guarded:
            return {}
        await self._look_up_level(timeout_s)
        level = self._reader.reported_level
        if not 0 < level < REQUIRED_LEVEL:
            return {}
        detail = describe_required_upgrade(level)
        errors: dict[int, WalletError] = {}
        for key, signed in guarded.items():
            if is_fresh:
                errors[key] = NotSent(RejectReason.NOT_AT_THIS_LEVEL, detail)
            elif error := await self._refuse_unless_known(signed, detail):
                errors[key] = error
        return errors

    @property
    def _has_seen_required_level(self) -> bool:
        return self._reader.reported_level >= REQUIRED_LEVEL

    async def _look_up_level(self, timeout_s: float | None) -> None:
        """Ask the nodes for their level. Concurrent calls wait for the first one's result."""
        answer_s = self._endpoints.patience.answer_s
        with suppress(TimeoutError):
            limit_s = answer_s if timeout_s is None else min(answer_s, timeout_s / 2)
            async with asyncio.timeout(limit_s), self._lookup_lock:
                if not self._has_seen_required_level:
                    await self._reader.learn_level(REQUIRED_LEVEL)

    async def _refuse_unless_known(self, signed: Signed, detail: str) -> WalletError | None:
        reference = signed.reference
        try:
            await self._reader.resolve(reference.account, reference.id, reference.digest)
        except NotFound:
            # A node that did not respond may have the bytes, so a retry needs the same id.
            return NotSent(RejectReason.NOT_AT_THIS_LEVEL, detail).with_reference(reference)
        except WalletError as error:
            message = f"An earlier attempt cannot be looked up ({error.message}), and {detail}"
            return OutcomeUnknown(message, reference)
        return None


def _is_guarded(signed: Signed) -> bool:
    try:
        return not is_allowed_at_every_level(decode(signed.raw))
    except Refused:
        return True
