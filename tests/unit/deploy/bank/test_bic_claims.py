"""`bank setup` never passes a BIC from one bank to a later claimant. Signatures are not checked."""

from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from tallystick.deploy.bank import counterparties
from tallystick.deploy.bank.setup_context import SetupContext, read_state
from tallystick.network.wire import json_codec
from tallystick.services.iso.interbank.bank_file import BankFile
from tallystick.services.iso.interbank.gateway_descriptor import GatewayDescriptor
from tallystick.services.personal_data.payee_entry import build_payee

FIRST, LATER = 2, 3


class FakeStore:
    database = None

    def __init__(self):
        self.entries = []

    async def find_payees(self, identifier):
        return [entry for entry in self.entries if identifier in entry.payee.identifiers]

    async def replace_payees(self, old, new):
        self.entries = [entry for entry in self.entries if entry not in old]
        self.entries += [SimpleNamespace(payee=payee) for payee in new]


@pytest.mark.parametrize("departure", ["changes its BIC", "is no longer paid"])
@pytest.mark.parametrize("claim", ["BANKDEFF", "BANKDEFF500"])
async def test_bic_changes_hands_only_through_the_operator(tmp_path, monkeypatch, departure, claim):
    monkeypatch.setattr(counterparties, "verify_with_ledger", AsyncMock())
    monkeypatch.setattr(counterparties.DescriptorStore, "is_trusted", AsyncMock(return_value=True))
    settings = SimpleNamespace(bic="OURSDEFF", banks=[], exchange=tmp_path / "exchange")
    settings.exchange.mkdir()
    wallet = Mock(banks=SimpleNamespace(name_of=str, find=lambda name: Mock(id=int(name))))
    store, clock = FakeStore(), count(1)

    def publish(bank, bic):
        keys = [bytes(32)] * 3
        gateway = GatewayDescriptor("tallystick/hub-card", 1, 1, bank, 1, "https://gateway", *keys)
        file = BankFile(
            "tallystick/bank", 1, next(clock), "Bank", bic, bytes([bank]) * 20, 1, gateway
        )
        (settings.exchange / f"{bank}.bank.json").write_bytes(json_codec.to_json(file))

    async def list_paid_banks():
        file = Mock(settings=settings, path=tmp_path / "bank.toml")
        store.context = SetupContext(
            file, None, 1, wallet, read_state(tmp_path / "setup-state.json")
        )
        for change in (await counterparties.Counterparties(store).plan()).changes:
            await change.apply()
        return [entry.payee.account[0] for entry in store.entries if "BANKDEFF" in entry.payee.bic]

    publish(FIRST, "BANKDEFF")
    assert await list_paid_banks() == [FIRST]
    publish(LATER, claim)
    assert await list_paid_banks() == [FIRST]
    if departure == "changes its BIC":
        publish(FIRST, "MOVEDEFF")
    else:
        settings.banks = [str(LATER)]
    assert await list_paid_banks() == await list_paid_banks() == []
    assert f"belonged to {FIRST}" in store.context.warnings[0]

    await store.replace_payees([], [build_payee("Bank", bytes([LATER]) * 20, bic=claim)])
    assert await list_paid_banks() == [LATER]
    assert not store.context.warnings
