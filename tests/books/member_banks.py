"""A history in which banks are admitted, suspended, recovered and retired."""

from functools import cache
from typing import Any, Final

from tallystick.network.proofs.bank_records import (
    BANKS_KEY,
    RECOVERY_DELAY_MS,
    asset_terms_digest,
    bank_digest,
    decode_banks,
)
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import ChangeAsset, ChangeBank
from tallystick.network.wire.transactions.banks import STATUS_ACTIONS, BankAction
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, SUPPLY_CAP_MINOR, AccountHolder
from tests.books.settlement import SettlementScenario
from tests.sim.crypto import derive_spend_public_key

ELM, FIR = ParticipantId(2**32 - 2), ParticipantId(6)
ELM_NAME: Final = "=Elm & <Co>"
RECOVERED_KEY, PROPOSED_KEY = 777, 778
NEW_CAP_MINOR: Final = 9_000_000_00


class BankScenario(SettlementScenario):
    """A network. `places` has the position of each named outcome."""

    def change_bank(
        self,
        name: str,
        bank: int,
        action: BankAction,
        sender: AccountHolder | None = None,
        **fields: Any,
    ) -> None:
        """Order a `ChangeBank` in a block of its own. The governor sends it by default."""
        if action in STATUS_ACTIONS:
            entries = decode_banks(self.fake_ledger.ledger.state.record(BANKS_KEY))
            fields["replaces"] = bank_digest({entry.id: entry for entry in entries}.get(bank))
        sender = sender or self.fake_ledger.get_root_holder(CENTRAL)
        change = self.make_transaction(ChangeBank, sender, bank=bank, action=int(action), **fields)
        self.seal(name, change)

    def make_admission(self, bank: ParticipantId, name: str) -> bytes:
        fields = {"bank": bank, "action": int(BankAction.ADMIT), "name": name, "seed": b"s" * 16}
        governor = self.fake_ledger.get_root_holder(CENTRAL)
        return self.make_transaction(ChangeBank, governor, **fields, **key_fields(bank))


def key_fields(key: int) -> dict[str, Any]:
    return {"keys": (derive_spend_public_key(key),), "threshold": 1}


def start_bank_scenario() -> BankScenario:
    """Return a network in which Alder and Birch have funded customers."""
    scenario = BankScenario()
    fake_ledger = scenario.fake_ledger
    fake_ledger.seal(
        *(fake_ledger.make_issue(holder, 900_00) for holder in (scenario.alice, scenario.shop))
    )
    return scenario


@cache
def shared_bank_scenario() -> BankScenario:
    """Return a history after which Elm is active with recovered keys, Fir has left, Birch is
    suspended, Cedar is leaving, and new root keys are proposed for Alder and Birch.
    """
    scenario = start_bank_scenario()
    fake_ledger, alice, shop = scenario.fake_ledger, scenario.alice, scenario.shop
    elm_root = fake_ledger.get_root_holder(ELM)
    scenario.seal("!premature", fake_ledger.make_transfer(alice, elm_root, 1_00))
    scenario.seal(
        "admit-elm paid-in-same-block admit-fir !duplicate",
        scenario.make_admission(ELM, ELM_NAME),
        fake_ledger.make_transfer(alice, elm_root, 2_00),
        scenario.make_admission(FIR, "Fir Bank"),
        scenario.make_admission(ParticipantId(7), "FIR BANK"),
    )
    scenario.people.append(elm_customer := fake_ledger.open(ELM))
    scenario.seal("to-elm", fake_ledger.make_transfer(shop, elm_customer, 30_00))
    _add_status_changes(scenario)
    _add_recoveries(scenario)
    terms = {"asset": "USD", "issuer": ELM, "supply_cap_minor": NEW_CAP_MINOR}
    replaces = asset_terms_digest("USD", CENTRAL, SUPPLY_CAP_MINOR)
    governor = fake_ledger.get_root_holder(CENTRAL)
    scenario.seal(
        "asset", scenario.make_transaction(ChangeAsset, governor, **terms, replaces=replaces)
    )
    issuer = AccountHolder(elm_root.account, ELM, RECOVERED_KEY)
    scenario.seal("issued-by-elm", fake_ledger.make_issue(elm_customer, 5_00, issuer=issuer))
    return scenario


def _add_status_changes(scenario: BankScenario) -> None:
    fake_ledger, alice = scenario.fake_ledger, scenario.alice
    scenario.change_bank("suspend-alder", ALDER, BankAction.SUSPEND)
    scenario.seal("!from-suspended", fake_ledger.make_transfer(alice, scenario.shop, 1_00))
    scenario.change_bank("reinstate-alder", ALDER, BankAction.REINSTATE)
    scenario.change_bank("fir-leaving", FIR, BankAction.START_LEAVING)
    scenario.change_bank("fir-left", FIR, BankAction.COMPLETE_LEAVING)
    scenario.change_bank("cedar-leaving", CEDAR, BankAction.START_LEAVING)
    scenario.seal("!to-leaving", fake_ledger.make_transfer(alice, scenario.carol, 1_00))


def _add_recoveries(scenario: BankScenario) -> None:
    fake_ledger = scenario.fake_ledger
    birch = fake_ledger.get_root_holder(BIRCH)
    scenario.change_bank("propose-elm", ELM, BankAction.PROPOSE_KEYS, **key_fields(RECOVERED_KEY))
    fake_ledger.now_ms += RECOVERY_DELAY_MS
    scenario.change_bank(
        "recover-elm", ELM, BankAction.COMPLETE_RECOVERY, **key_fields(RECOVERED_KEY)
    )
    scenario.change_bank(
        "appoint", BIRCH, BankAction.APPOINT_ENDORSER, birch, endorser=scenario.alice.account
    )
    for name, bank in (("propose-alder", ALDER), ("propose-birch", BIRCH)):
        scenario.change_bank(name, bank, BankAction.PROPOSE_KEYS, **key_fields(PROPOSED_KEY))
    scenario.seal("birch-rekeyed", fake_ledger.make_key_replacement(birch, 779))
    scenario.change_bank("suspend-birch", BIRCH, BankAction.SUSPEND)
