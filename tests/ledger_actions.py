"""Builds the transactions of protocol levels 4 and 5 for the ledger's tests and the simulator."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, TypeVar

from tallystick.contracts.aml.measures import MEASURES
from tallystick.contracts.aml.rule_outcome import REJECT
from tallystick.contracts.state import ASSET, Account, Asset, asset_key
from tallystick.network.proofs.bank_records import (
    BANKS_KEY,
    asset_terms_digest,
    bank_digest,
    decode_banks,
)
from tallystick.network.proofs.control_records import (
    CONTROLS_RECORD,
    POLICY_RECORD,
    ControlsRecord,
    bank_role_key,
    controls_key,
    limit_set_digest,
    policy_key,
)
from tallystick.network.proofs.governance_records import ROLE, role_key, setting_digest
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Attest,
    Change,
    ChangeAsset,
    ChangeBank,
    ChangePolicy,
    Decide,
    Instruction,
    Leg,
    LinkCustomer,
    NewRole,
    Payment,
    ReplaceSeed,
    Resolve,
    Restrict,
    Seize,
    Subject,
    Transaction,
    Transfer,
    UnlinkCustomer,
)
from tallystick.network.wire.transactions.banks import STATUS_ACTIONS, BankAction
from tallystick.network.wire.transactions.controls import (
    Assessment,
    LimitRow,
    LimitSet,
    Period,
    RestrictionFlag,
)
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.decision_fields import payment_fields

T = TypeVar("T", bound=Transaction)
R = TypeVar("R")

NO_CHANGE: dict[str, Any] = {"limits": (), "tiers": (), "assets": (), "roles": ()}
_NUMBERS = {each.name: number for number, each in MEASURES.items()}


def limit_row(
    measure: str, threshold: int, period: int = Period.PAYMENT, action: int = REJECT, **fields: Any
) -> LimitRow:
    """Return a limit row for the measure with this name."""
    per_customer = fields.pop("per_customer", False)
    return LimitRow(_NUMBERS[measure], int(period), per_customer, threshold, action, **fields)


class TransactionBuilders(ABC):
    """Transaction builders. Keyword arguments override the fields of the transaction."""

    asset: str
    """The default asset."""
    pending_ms: int
    """The default lifetime of an authorization or a deal."""

    @abstractmethod
    def sign(self, kind: type[T], account: bytes, /, **fields: Any) -> T:
        """Return a transaction with a new id, signed with the account's current keys."""

    @abstractmethod
    def digest(self, transaction: Transaction) -> bytes: ...

    @abstractmethod
    def record(self, key: bytes) -> bytes | None: ...

    @abstractmethod
    def account(self, name: bytes) -> Account | None: ...

    @property
    @abstractmethod
    def now_ms(self) -> int: ...

    def read_record(self, codec: Codec[R], key: bytes) -> R | None:
        value = self.record(key)
        return None if value is None else codec.decode(value)

    def read_controls(self, name: bytes) -> ControlsRecord:
        account = self.account(name)
        key = controls_key(name, b"" if account is None else account.seed)
        return self.read_record(CONTROLS_RECORD, key) or ControlsRecord()

    def _get_bank(self, account_id: bytes) -> int:
        account = self.account(account_id)
        return 0 if account is None else account.participant

    # -- payments --

    def transfer(self, payer: bytes, payee: bytes, amount: int, **overrides: Any) -> Transfer:
        fields = {"creditor": payee, "asset": self.asset, "amount_minor": amount}
        return self.sign(Transfer, payer, **(fields | overrides))

    def payment(self, payer: bytes, payee: bytes, amount: int, **overrides: Any) -> Payment:
        fields = {"creditor": payee, "asset": self.asset, "amount_minor": amount}
        return self.sign(Payment, payer, **(fields | {"priority": 0, "request": ZERO} | overrides))

    def decide(self, sender: bytes, payment: Payment, verdict: int) -> Decide:
        digest = self.digest(payment)
        return self.sign(Decide, sender, payment=digest, verdict=verdict, **payment_fields(payment))

    def leg(self, payer: Any, payee: Any, amount: int, asset: str = "") -> Leg:
        return Leg(payer, payee, asset or self.asset, amount)

    def split(self, payer: bytes, *shares: tuple[Any, ...], **overrides: Any) -> Instruction:
        """Return a split. Each share is (payee, amount) or (payee, amount, asset)."""
        if overrides.get("options"):
            overrides.setdefault("settle_by_ms", self.now_ms + self.pending_ms)
        legs = tuple(self.leg(payer, *share) for share in shares)
        return self.sign(Instruction, payer, legs=legs, **overrides)

    def authorize(self, payer: bytes, payee: bytes, amount: int, **overrides: Any) -> Instruction:
        fields = {"capturer": payee, "settle_by_ms": self.now_ms + self.pending_ms}
        return self.split(payer, (payee, amount), **(fields | overrides))

    def commit(
        self, sender: bytes, name: int, legs: Sequence[Leg], settle_by_ms: int, **overrides: Any
    ) -> Instruction:
        """Return the sender's side of the deal with the positive number `name`."""
        terms = {"legs": tuple(legs), "request": name.to_bytes(32, "big")}
        return self.sign(Instruction, sender, settle_by_ms=settle_by_ms, **terms, **overrides)

    def resolve(
        self,
        sender: bytes,
        pending: Instruction,
        action: ResolveAction,
        amount: int = 0,
        **overrides: Any,
    ) -> Resolve:
        asset = pending.own_legs[0].asset
        fields = {
            "payer": pending.account,
            "payment_id": pending.id,
            "payment": self.digest(pending),
            "action": int(action),
            "asset": asset,
            "amount_minor": amount or pending.totals_by_asset()[asset],
        }
        return self.sign(Resolve, sender, **(fields | overrides))

    # -- controls --

    def replace_seed(self, holder: bytes, by: bytes = b"", **overrides: Any) -> ReplaceSeed:
        """Return a replacement of an account's seed, sent by that account unless `by` is given."""
        return self.sign(
            ReplaceSeed, by or holder, holder=holder, **({"seed": b"\x5e" * 16} | overrides)
        )

    def set_limits(
        self,
        sender: bytes,
        *rows: LimitRow,
        tier: int = 2,
        holder: Any = NO_ACCOUNT,
        for_bank: bool = False,
        **overrides: Any,
    ) -> ChangePolicy:
        """Return a change that replaces the network's, a bank's or an account's rows."""
        asset, for_bank = overrides.pop("asset", self.asset), for_bank or holder != NO_ACCOUNT
        if holder == NO_ACCOUNT:
            key = policy_key(self._get_bank(sender) if for_bank else None, asset)
            policy = self.read_record(POLICY_RECORD, key)
            current = None if policy is None else policy.tiers[tier]
        else:
            tier, current = 0, dict(self.read_controls(holder).limits).get(asset)
        limit_set = LimitSet(asset, tier, holder, rows, limit_set_digest(current))
        fields = NO_CHANGE | {"for_bank": for_bank, "limit_sets": (limit_set,)}
        return self.sign(ChangePolicy, sender, **(fields | overrides))

    def assign_role(self, governor: bytes, role: str, holder: Any) -> Change:
        after_ms = 86_400_000 if role == "successor" else 0
        new_role = NewRole(
            role, holder, after_ms, setting_digest(self.read_record(ROLE, role_key(role)))
        )
        return self.sign(Change, governor, **(NO_CHANGE | {"roles": (new_role,)}))

    def assign_bank_role(self, root: bytes, role: str, holder: Any) -> ChangePolicy:
        current = self.read_record(ROLE, bank_role_key(self._get_bank(root), role))
        fields = NO_CHANGE | {"roles": (NewRole(role, holder, 0, setting_digest(current)),)}
        return self.sign(ChangePolicy, root, for_bank=True, limit_sets=(), **fields)

    def link(self, sender: bytes, customer: int, *holders: bytes) -> LinkCustomer:
        pseudonym = bytes([customer]) * 32
        return self.sign(LinkCustomer, sender, customer=pseudonym, holders=tuple(sorted(holders)))

    def unlink(self, sender: bytes, holder: bytes) -> UnlinkCustomer:
        return self.sign(UnlinkCustomer, sender, holder=holder)

    def restrict(
        self, sender: bytes, holder: bytes, add: int = 0, *, order: int = 0, **overrides: Any
    ) -> Restrict:
        """Return a bank's restriction, or the freeze authority's if `order` is not 0."""
        blocks = add & RestrictionFlag.BLOCK_AMOUNT
        fields = {
            "holder": holder,
            "whole_customer": False,
            "by_authority": bool(order),
            "reference": bytes([order]) * 32,
            "add": int(add),
            "lift": int(overrides.pop("lift", 0)),
            "asset": self.asset if blocks else "",
        }
        return self.sign(Restrict, sender, **(fields | overrides))

    def seize(
        self,
        sender: bytes,
        holder: bytes,
        into: bytes,
        amount: int,
        *,
        order: int = 0,
        **overrides: Any,
    ) -> Seize:
        fields = {"holder": holder, "creditor": into, "asset": self.asset, "amount_minor": amount}
        grounds = {"by_authority": bool(order), "reference": bytes([order]) * 32}
        return self.sign(Seize, sender, **(fields | grounds | overrides))

    def attest(
        self,
        service: bytes,
        transaction: Transaction,
        subject: int,
        value: int = 0,
        **overrides: Any,
    ) -> Attest:
        fields = {
            "id": self.digest(transaction),
            "subject": int(subject),
            "value": value,
            "basis": ZERO,
        }
        return self.sign(Attest, service, **fields, **overrides)

    def pause(
        self, sender: bytes, pending: Payment | Instruction, action: int, **overrides: Any
    ) -> Attest:
        """Return a `PauseAction` on a pending payment."""
        target = {"basis": self.digest(pending)}
        if isinstance(pending, Instruction):
            target = {"basis": pending.id, "payload_root": pending.account.rjust(32, b"\0")}
        fields = {"subject": int(Subject.PAUSE), "value": int(action)}
        return self.sign(Attest, sender, **fields, **target, **overrides)

    def assess(self, service: bytes, payment: Transaction, **results: Any) -> Attest:
        return self.attest(service, payment, Subject.ASSESSMENT, Assessment(**results).value)

    def endorse(self, endorser: bytes, transaction: Transaction) -> Attest:
        return self.attest(endorser, transaction, Subject.ENDORSEMENT)

    # -- banks and assets --

    def change_bank(
        self, sender: bytes, bank: int, action: BankAction, **fields: Any
    ) -> ChangeBank:
        """Return a `BankAction`. A change of status replaces the bank's current entry."""
        if action in STATUS_ACTIONS:
            entries = {entry.id: entry for entry in decode_banks(self.record(BANKS_KEY))}
            fields.setdefault("replaces", bank_digest(entries.get(bank)))
        return self.sign(ChangeBank, sender, bank=bank, action=action.value, **fields)

    def read_asset(self, code: str) -> Asset:
        asset = self.read_record(ASSET, asset_key(code))
        assert asset is not None
        return asset

    def change_asset(self, sender: bytes, code: str, **overrides: Any) -> ChangeAsset:
        """Return a change that keeps the asset's current terms, except for `overrides`."""
        asset = self.read_asset(code)
        terms = {"issuer": asset.issuer, "supply_cap_minor": asset.supply_cap_minor}
        fields = {"asset": code, "replaces": asset_terms_digest(code, **terms), **terms}
        return self.sign(ChangeAsset, sender, **(fields | overrides))
