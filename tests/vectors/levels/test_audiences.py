"""In every golden history, a bank receives the outcomes that explain its balances, and no more."""

from collections import Counter

import pytest

from tallystick.contracts.protocol_levels import LEVELS
from tallystick.network.proofs.audience import find_audience
from tallystick.network.proofs.payment_events import PaymentKind, decode_payment_event
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.genesis import GENESIS
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.codec import decode
from tests.vectors.levels.replay import ReplayLedger, load_history


@pytest.mark.parametrize("level", LEVELS)
def test_visible_transactions_explain_all_balances_and_exclude_third_parties(level):
    history = load_history(level)
    ledger = ReplayLedger(GENESIS.decode(bytes.fromhex(history.genesis)), level)
    balances = Counter()

    def get_bank(account):
        return ledger.accounts[account].participant

    for time_ms, hex_transactions, _ in history.blocks:
        bodies = [bytes.fromhex(raw) for raw in hex_transactions]
        result = ledger.execute(time_ms, bodies)
        ended = [payment.transaction for payment in result.resolved_payments]
        for transaction, leaf in zip([*map(decode, bodies), *ended], result.outcomes, strict=True):
            outcome = OUTCOME.decode(leaf)
            audience = find_audience(transaction, outcome, get_bank)
            banks = set(map(get_bank, audience.accounts))
            event = decode_payment_event(transaction, outcome)
            for leg in event.legs:
                if leg.debit_minor:
                    is_debit = event.kind is not PaymentKind.ISSUANCE
                    is_seen = get_bank(leg.payer) in banks
                    debit_minor = leg.debit_minor if is_debit and is_seen else 0
                    balances[leg.payer, leg.asset] -= debit_minor
                if leg.moved_minor and leg.payee and get_bank(leg.payee) in banks:
                    balances[leg.payee, leg.asset] += leg.moved_minor
            assert not (event.legs and audience.is_public)
            awaits_party = isinstance(transaction, Instruction) and (
                transaction.is_authorization or transaction.counterparty
            )
            if outcome.status != Status.SETTLED and not awaits_party:
                assert set(audience.accounts) <= {transaction.account}
                assert not audience.is_public
    assert +balances == {
        (account_id, asset): balance
        for account_id, account in ledger.accounts.items()
        for asset, balance in account.balances
        if balance
    }
