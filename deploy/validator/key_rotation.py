"""Gives a running validator new keys.

The validator keeps its id, address and TLS key, so neither its peers nor its clients must act. The
node opens the staged keys by itself when the ledger lists them (`node.node_keys.ValidatorKeys`).
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from tallystick.common.errors import OperationalError, require_present
from tallystick.contracts.state import MEMBERSHIP
from tallystick.deploy.validator.rotation_files import RotationFiles
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.transactions import ActivateSpare
from tallystick.node.config import NodeConfig
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tallystick.wallet.core.tx_builder import build_activate_spare, parse_id
from tallystick.wallet.errors import BadFile, NotFound, WalletError

POLL_INTERVAL_S: Final = 0.2
_RESUME_HINT: Final = "Keep the .next key files, and run the same command again."


ChangeCheck = Callable[[ActivateSpare], Awaitable[object]]
"""Receives the unsigned change, and raises to prevent it."""


class RotatedKeys(NamedTuple):
    """The validator's entry with its new keys, and the epoch in which it uses them."""

    entry: MemberEntry
    epoch: int


@contextmanager
def open_rotation(
    settings: NodeConfig,
    wallet: Wallet,
    id_: str,
    timeout_s: float | None,
    check_change: ChangeCheck,
) -> Iterator["KeyRotation"]:
    """Lock the node's key files for a rotation. Raise `BadFile` if the operator must act first."""
    try:
        files = RotationFiles(settings)
        with files.lock():
            yield KeyRotation(wallet, files, settings.id, id_, timeout_s, check_change)
    except OperationalError as error:
        raise BadFile(str(error), hint="Correct this and run the command again.") from None


class KeyRotation:
    """One attempt at a rotation. The staged files and the ledger show what earlier ones did."""

    def __init__(
        self,
        wallet: Wallet,
        files: RotationFiles,
        member: int,
        id_: str,
        timeout_s: float | None,
        check_change: ChangeCheck,
    ) -> None:
        self._wallet = wallet
        self._files = files
        self._member = member
        self._id = id_
        self._timeout_s = timeout_s
        self._check_change = check_change

    async def is_on_ledger(self) -> bool:
        """Return whether keys are staged, and the ledger already lists them."""
        if (staged_keys := self._files.read_staged_keys()) is None:
            return False
        entry, _, _ = await self._fetch_validator_entry()
        if staged_keys[0] != entry.vote_key:
            # The node may lag. After a confirmed read, the wallet prefers nodes with that block.
            root = self._wallet.terms.root_account(entry.participant)
            with suppress(WalletError):
                await self._wallet.balance(root, confirmed=True)
            entry, _, _ = await self._fetch_validator_entry()
        return staged_keys[0] == entry.vote_key

    async def run(self) -> RotatedKeys | Outcome:
        """Complete the rotation, or return the outcome of a transaction that failed."""
        entry, _, _ = await self._fetch_validator_entry()
        staged_vote_key, _ = self._files.read_staged_keys() or (None, None)
        if staged_vote_key != entry.vote_key:
            outcome = await self._send_rotation(entry)
            if not isinstance(outcome, Settled):
                # A transaction from an interrupted run may have installed the same keys first.
                current_entry, _, _ = await self._fetch_validator_entry()
                if current_entry == entry:
                    return outcome
        entry, epoch = await self._wait_for_new_key()
        self._files.install_staged_keys()
        return RotatedKeys(entry, epoch)

    async def _fetch_validator_entry(self) -> tuple[MemberEntry, int, bool]:
        """Return the validator's proven entry, its epoch, and whether that epoch has a block."""
        record = await self._wallet.state_record("members")
        membership = MEMBERSHIP.decode(record.value or b"")
        entry = next((entry for entry in membership.members if entry.id == self._member), None)
        if entry is None:
            raise OperationalError(
                f"node {self._member} is not a validator in epoch {membership.epoch}"
            )
        return entry, membership.epoch, record.block.header.epoch == membership.epoch

    async def _send_rotation(self, entry: MemberEntry) -> Outcome:
        """Stage new keys, and send the transaction that replaces the validator with itself."""
        wallet = self._wallet
        files = self._files
        await self._check_preconditions(entry)
        if files.read_staged_keys() is None:
            files.stage_keys()
        vote_key, checkpoint_keys = require_present(files.read_staged_keys(), "no keys are staged")
        transaction = build_activate_spare(
            wallet.terms,
            account=wallet.account,
            member=entry.id,
            spare=entry.id,
            vote_key=vote_key,
            tls_key_hash=entry.tls_key_hash,
            checkpoint_keys=checkpoint_keys,
            id=parse_id(self._id),
            now_ms=wallet.now_ms(),
        )
        await self._check_change(transaction)
        return await wallet.send(wallet.sign(transaction), timeout_s=self._timeout_s)

    async def _check_preconditions(self, entry: MemberEntry) -> None:
        if self._files.read_current_key() != entry.vote_key:
            raise OperationalError(
                f"this node's vote key is not the one that the ledger lists for validator {entry.id}"
            )
        if self._wallet.account != self._wallet.terms.root_account(entry.participant):
            raise OperationalError(
                f"the root account of participant {entry.participant}, which operates validator "
                f"{entry.id}, must sign; select it with --as or --keystore"
            )
        if (level := (await self._wallet.level()).level) < REQUIRED_LEVEL:
            raise OperationalError(describe_required_upgrade(level))
        if not self._files.is_node_running():
            raise OperationalError(
                f"validator {entry.id} is not running from these files. Start it, or run this "
                "command on its machine"
            )

    async def _wait_for_new_key(self) -> tuple[MemberEntry, int]:
        """Wait until the network has a block of an epoch with the staged key, and this validator
        can no longer sign in an earlier one. Until then, consensus may need the old key.
        """
        vote_key, _ = require_present(self._files.read_staged_keys(), "no keys are staged")
        deadline_s = time.monotonic() + (self._timeout_s or math.inf)
        while True:
            entry, epoch, has_block = await self._fetch_validator_entry()
            if entry.vote_key == vote_key and has_block and self._files.has_reached_epoch(epoch):
                return entry, epoch
            if time.monotonic() > deadline_s:
                raise NotFound(
                    f"The ledger lists the new keys, but validator {entry.id} has not voted with "
                    "them yet, so the old keys are kept. Check that it is running.",
                    hint=_RESUME_HINT,
                )
            await asyncio.sleep(POLL_INTERVAL_S)
