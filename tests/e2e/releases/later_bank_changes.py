"""The scenarios of `later_additions` for `ChangeBank`, `ChangeAsset` and their reasons.

Bank A holds the governor role from the first to the last, so that the outcomes are in its own
history. They run in order, on one admitted bank.
"""

import secrets
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from tallystick import BlockingWallet, LocalSigner, Outcome
from tallystick.contracts.state import ASSET
from tallystick.network.proofs.bank_records import asset_terms_digest, bank_digest, decode_banks
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import AccountId, ParticipantId, PaymentId
from tallystick.network.wire.transactions import ChangeAsset, ChangeBank
from tallystick.network.wire.transactions.banks import STATUS_ACTIONS, BankAction
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.tx_builder import Terms, build_envelope

UNSTAGED_REASONS: Final = ("ACCOUNTS_UNCHECKED", "BANK_HAS_VALIDATOR", "TOO_MANY_BANKS")
"""These need particular block boundaries, a second validator and 4,096 banks. They occur only in
receipts of `ChangeBank`, like most of the reasons below.
"""

NEW_BANK: Final = ParticipantId(50)
_ROOT_KEYS: Final = {"keys": (LocalSigner.generate().key,), "threshold": 1}


class ActingGovernor:
    """Sends transactions from bank A's root account."""

    def __init__(self, network: RunningNetwork, wallet: BlockingWallet) -> None:
        self.network, self.wallet = network, wallet
        self.genesis = network.file.genesis
        self.terms = Terms.of(self.genesis)
        self.new_root = account_id(self.terms.chain, NEW_BANK, 0)

    def find_bank(self, name: str) -> int:
        bank = Banks.of(self.genesis).find(name)
        assert bank is not None
        return bank.id

    def send(self, kind: Any, **fields: Any) -> Outcome:
        wallet, id_ = self.wallet, PaymentId(secrets.token_bytes(32))
        envelope = build_envelope(
            self.terms, wallet.account, id_, time.time_ns() // 1_000_000, None
        )
        return wallet.send(wallet.sign(kind(*envelope, **fields)))

    def change(self, action: BankAction, bank: int = NEW_BANK, **fields: Any) -> Outcome:
        if action in STATUS_ACTIONS:
            entries = decode_banks(self.wallet.state_record("banks").value)
            fields["replaces"] = bank_digest({entry.id: entry for entry in entries}.get(bank))
        return self.send(ChangeBank, bank=bank, action=action.value, **fields)

    def admit(self, bank: int = NEW_BANK) -> Outcome:
        return self.change(BankAction.ADMIT, bank, name="bank-new", **_ROOT_KEYS)

    def change_usd(self, **changes: int) -> Outcome:
        asset = ASSET.decode(self.wallet.state_record("asset/USD").value or b"")
        terms = {"issuer": asset.issuer, "supply_cap_minor": asset.supply_cap_minor}
        replaces = asset_terms_digest("USD", **terms)
        return self.send(ChangeAsset, asset="USD", replaces=replaces, **(terms | changes))

    def assign_role(self, role: str, holder: bytes) -> Outcome:
        return self.wallet.change({"role": [{"role": role, "holder": holder.hex()}]})

    def try_leaving(self) -> Outcome:
        assert self.change(BankAction.START_LEAVING)
        outcome = self.change(BankAction.COMPLETE_LEAVING)
        assert self.change(BankAction.CANCEL_LEAVING)
        return outcome


def appoint_inactive_bank(governor: ActingGovernor, start: BankAction, end: BankAction) -> Outcome:
    """Provoke the reason in the receipt of a transaction type that the release knows."""
    assert governor.change(start)
    outcome = governor.assign_role("travel-rule", governor.new_root)
    assert governor.change(end)
    return outcome


def leave_with_role(governor: ActingGovernor) -> Outcome:
    assert governor.assign_role("travel-rule", governor.new_root)
    outcome = governor.try_leaving()
    assert governor.assign_role("travel-rule", governor.network.account("central-bank"))
    return outcome


def leave_with_asset(governor: ActingGovernor) -> Outcome:
    assert governor.change_usd(issuer=NEW_BANK)
    outcome = governor.try_leaving()
    assert governor.change_usd(issuer=governor.find_bank("central-bank"))
    return outcome


def leave_with_funds(governor: ActingGovernor) -> Outcome:
    governor.network.fund(governor.new_root, "1.00")
    return governor.try_leaving()


def appoint_departed_bank(governor: ActingGovernor) -> Outcome:
    bank = ParticipantId(NEW_BANK + 1)
    assert governor.change(BankAction.ADMIT, bank, name="bank-gone", **_ROOT_KEYS)
    assert governor.change(BankAction.START_LEAVING, bank)
    assert governor.change(BankAction.COMPLETE_LEAVING, bank)
    return governor.assign_role("travel-rule", account_id(governor.terms.chain, bank, 0))


def complete_recovery(governor: ActingGovernor, has_objected: bool) -> Outcome:
    bank = governor.find_bank("bank-a")
    assert governor.change(BankAction.PROPOSE_KEYS, bank, **_ROOT_KEYS)
    assert not has_objected or governor.change(BankAction.OBJECT, bank)
    return governor.change(BankAction.COMPLETE_RECOVERY, bank, **_ROOT_KEYS)


def run_as_governor(
    name: str, network: RunningNetwork, bank: BlockingWallet, _: AccountId
) -> Outcome:
    first_name, last_name = next(iter(_SCENES)), next(reversed(_SCENES))
    if name == first_name:
        with network.blocking_wallet("central-bank") as central_bank:
            assert ActingGovernor(network, central_bank).assign_role("governor", bank.account)
    governor = ActingGovernor(network, bank)
    outcome = _SCENES[name](governor)
    if name == last_name:
        assert governor.assign_role("governor", network.account("central-bank"))
    return outcome


_SCENES: Final[dict[str, Callable[[ActingGovernor], Outcome]]] = {
    "CHANGE_BANK": ActingGovernor.admit,
    "CHANGE_ASSET": ActingGovernor.change_usd,
    "CAP_BELOW_SUPPLY": lambda governor: governor.change_usd(supply_cap_minor=1),
    "BANK_EXISTS": ActingGovernor.admit,
    "BANK_NAME_USED": lambda governor: governor.admit(NEW_BANK + 1),
    "BANK_NOT_SUSPENDED": lambda governor: governor.change(BankAction.REINSTATE),
    "BANK_NOT_LEAVING": lambda governor: governor.change(BankAction.CANCEL_LEAVING),
    "GOVERNORS_BANK": lambda governor: governor.change(
        BankAction.SUSPEND, governor.find_bank("bank-a")
    ),
    "BANK_SUSPENDED": partial(
        appoint_inactive_bank, start=BankAction.SUSPEND, end=BankAction.REINSTATE
    ),
    "BANK_LEAVING": partial(
        appoint_inactive_bank, start=BankAction.START_LEAVING, end=BankAction.CANCEL_LEAVING
    ),
    "BANK_LEFT": appoint_departed_bank,
    "BANK_HAS_ROLE": leave_with_role,
    "BANK_ISSUES_ASSET": leave_with_asset,
    "BANK_HOLDS_FUNDS": leave_with_funds,
    "NO_PROPOSAL": lambda governor: governor.change(BankAction.WITHDRAW_PROPOSAL),
    "RECOVERY_TOO_EARLY": partial(complete_recovery, has_objected=False),
    "RECOVERY_OBJECTED": partial(complete_recovery, has_objected=True),
    "ENDORSER_NOT_INDEPENDENT": lambda governor: governor.change(
        BankAction.APPOINT_ENDORSER, governor.find_bank("bank-a"), endorser=governor.wallet.account
    ),
}

BANK_SCENARIOS: Final = {name: partial(run_as_governor, name) for name in _SCENES}
