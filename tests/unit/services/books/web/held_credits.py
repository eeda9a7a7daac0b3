"""Holds back and seizes incoming payments."""

from tallystick.network.wire.transactions import Attest, Seize, Subject
from tests.books.receiving_bank import AMOUNT_MINOR


def hold_back(gateway, name, payee=None):
    gateway.bank.import_name(name)
    incoming = gateway.receive(name, payee)
    assert not gateway.is_delivered(incoming)
    return incoming


def seize(gateway, holder, raw=None, reference=None, amount_minor=AMOUNT_MINOR):
    scenario, bank = gateway.scenario, gateway.bank
    seizure = scenario.make_transaction(
        Seize,
        bank.root,
        holder=holder.account,
        creditor=scenario.blocked.account,
        by_authority=False,
        reference=reference or scenario.digest(raw),
        asset="USD",
        amount_minor=amount_minor,
        cosigner=bank.reviewer.account,
    )
    fields = {"subject": int(Subject.ENDORSEMENT), "value": 1, "basis": bytes(32)}
    endorsement = scenario.make_transaction(
        Attest, bank.reviewer, id=scenario.digest(seizure), **fields
    )
    scenario.seal("endorsed seized", endorsement, seizure)
