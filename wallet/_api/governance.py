"""Changes limits, tiers, assets and roles: the part of `Wallet` for whoever holds a role.

Also raises the network's level. Decided here: which proven records a change is built on. Not here: what the file may say
(`core.change_file`), what is built of it (`core.change_plan`), signing and sending (`client`).
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from tallystick.network.proofs.governance_records import (
    ASSETS,
    ROLE,
    ROLES,
    TIER,
    RoleRecord,
    TierRecord,
    limits_in,
)
from tallystick.network.proofs.hex_repr import readable
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_code
from tallystick.network.wire.transactions import Change
from tallystick.wallet._api.submission import SubmissionMixin
from tallystick.wallet.argument_checks import id_from, milliseconds, refusing
from tallystick.wallet.core import account_record, tx_builder
from tallystick.wallet.core.account_record import AccountRecord
from tallystick.wallet.core.change_description import Names, Present, sentences_of
from tallystick.wallet.core.change_file import FILE_BYTES_MAX, Entry, entries_of, read_entries
from tallystick.wallet.core.change_plan import Reading, sender_of
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.upgrade_readiness import Readiness
from tallystick.wallet.errors import Denied, NotSent, WalletError
from tallystick.wallet.submission.retry import Wait
from tallystick.wallet.transport.network_file import NetworkFile, read_bounded
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")

Wish = Path | str | Mapping[str, Any]
"""A file (docs/guides/change-limits.md), or the same as a mapping: {"limit": [{"asset": "USD", "tier": 2, "one_payment": "10000.00"}]}."""


@dataclass(frozen=True, slots=True)
class PlannedChange:
    """One change, not signed yet, and what it does in words."""

    transaction: Change
    sentences: tuple[str, ...]

    __repr__ = readable

    def __str__(self) -> str:
        return "\n".join(self.sentences)


class GovernanceMixin(SubmissionMixin):
    """See the module."""

    network: NetworkFile
    terms: tx_builder.Terms
    checker: Checker
    now_ms: Callable[[], int]

    async def plan_change(
        self,
        what: Wish,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
    ) -> PlannedChange:
        """Build a change on what holds now, and say in words what it does. Nothing is signed or sent.

        `NotSent` with line and cause for what the file cannot mean on this network.
        """
        self._check_open()
        genesis = self.network.genesis
        with refusing():
            entries = _entries(what)
            wanted = Reading(genesis, self.terms, entries).accounts()
        await self._check_level()
        await self.learn_assets()
        now = await self._present(wanted)
        with refusing():
            parts = Reading(genesis, self.terms, entries).parts(now)
            sender = sender_of(parts, genesis, now, self.own_account)
            planned = tx_builder.change(
                self.terms,
                parts,
                account=sender,
                id=id_from(id),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
            )
        sentences = sentences_of(planned, self.terms, Names(genesis), now)
        return PlannedChange(planned, tuple(sentences))

    async def change(
        self,
        what: Wish | PlannedChange,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
    ) -> Outcome:
        """Change limits, tiers, assets or roles, as the account that holds the role for it. `what`: a file, the same as a mapping, or what
        `plan_change` made of it (then its own id and deadline count). Several people sign with `wallet.core.approvals`.

        `Rejected` with STALE: a value has changed meanwhile, and nothing was changed now. As `pay` otherwise.
        """
        planned = what
        if not isinstance(planned, PlannedChange):
            planned = await self.plan_change(planned, id=id, valid_for_s=valid_for_s)
        return await self._sign_and_send(planned.transaction, id is not None, wait, timeout_s)

    async def raise_level(
        self,
        ready: Readiness,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
        keep: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        """Raise the network's level, from the next block on and for good; the wallet's account must be the governor's root account.
        `ready`: what `ready` has collected. `keep`: as in `pay`. Should members return to an older release before it is final, these bytes
        may have to be sent again (docs/operations/upgrade.md)."""
        with refusing():
            transaction = tx_builder.raise_level(
                self.terms,
                account=self.account,
                ready=ready,
                id=id_from(id),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
            )
        return await self._sign_and_send(transaction, id is not None, wait, timeout_s, keep)

    async def learn_assets(self) -> None:
        """Get to know the assets that were added since genesis."""
        added = await self._value("assets", ASSETS)
        if added is not None:
            self.terms = self.terms.with_assets(added.codes)

    async def _know(self, asset: str) -> None:
        """Look for an asset that the genesis document does not have. Where nobody can tell, it may have been added since: the nodes and the
        ledger say so if it was not."""
        if asset in self.terms.exponents or not (
            is_code(asset) and 3 <= len(asset) <= bounds.ASSET_CODE_LENGTH_MAX
        ):
            return
        try:
            await self.learn_assets()
        except WalletError:
            self.terms = self.terms.with_assets([asset])

    def _time_ms(self) -> int:
        """The time from which deadlines count: this machine's, or the ledger's if that is later."""
        return max(self.now_ms(), self.checker.time_ms)

    async def _check_level(self) -> None:
        """`NotSent` if the network has no changes yet. Every release since the first one shows the members, whose format tells it."""
        members = (await self.record("members")).value or b""
        if members[1:2] == b"\x01":
            raise NotSent(RejectReason.NOT_AT_THIS_LEVEL)

    async def _present(self, accounts: set[AccountId]) -> Present:
        rules = await self.record("rules")
        roles: dict[str, RoleRecord] = {}
        for name in ROLES:
            role = await self._value(f"role/{name}", ROLE)
            if role is not None:
                roles[name] = role
        holders: dict[bytes, AccountRecord | None] = {}
        tiers: dict[bytes, TierRecord] = {}
        for account in accounts:
            try:
                found = await self.record(f"account/{account.hex()}")
                tier = await self._value(f"tier/{account.hex()}", TIER)
            except Denied:
                continue  # another bank's: the ledger says whether it exists
            holders[account] = None if found.value is None else account_record.read(found.value)
            if tier is not None:
                tiers[account] = tier
        return Present(rules.block.header.height, limits_in(rules.value), roles, holders, tiers)

    async def _value(self, name: str, codec: Codec[T]) -> T | None:
        """What a proven record holds, None if there is none."""
        record = await self.record(name)
        return None if record.value is None else codec.decode(record.value)


def _entries(what: Wish) -> tuple[Entry, ...]:
    if isinstance(what, Mapping):
        return entries_of(what)
    return read_entries(read_bounded(Path(what), FILE_BYTES_MAX + 1))
