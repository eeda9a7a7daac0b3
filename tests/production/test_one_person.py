"""No one member of staff moves or frees the bank's money, while the root keys are offline."""

import secrets

import pytest

from localnet.hub_messages import format_amount
from localnet.production_approvals import find_approval
from localnet.waiting import wait_until
from tallystick.network.wire.transactions import Attest, Subject
from tallystick.network.wire.transactions.controls import PauseAction, RestrictionFlag
from tallystick.wallet.core.tx_builder import build_envelope
from tallystick.wallet.errors import SecondSignatureRequired
from tests.production.cases import open_attester_wallet

FIRST = "SECOND_APPROVAL_NEEDED"


def test_approver_cannot_use_the_gateways_limits(production):
    payer, payee = production.banks
    with (
        payer.staff["ben"].open_wallet() as wallet,
        pytest.raises(SecondSignatureRequired, match="reserved for other keys"),
    ):
        wallet.pay(payee.settlement_account, "1.00", "EUR")


def test_two_reviewers_lift_a_block(production):
    bank, reference = production.bank_b, secrets.token_hex(32)
    account = bank.settlement_account
    with bank.staff["olga"].open_wallet() as olga, bank.staff["omar"].open_wallet() as omar:
        assert olga.restrict(
            account, RestrictionFlag.BLOCK_AMOUNT, amount="1.00", asset="EUR", reference=reference
        )
        assert [olga.lift(account, reference=reference).reason.code for _ in range(2)] == [
            FIRST
        ] * 2
        assert omar.lift(account, reference=reference)


def test_two_reviewers_link_to_a_frozen_customer_and_undo_it(production):
    bank, customer = production.bank_a, secrets.token_bytes(32)
    suspect, bystander = (
        bank.open_customer_account(name)[0] for name in ("Ruben Falk", "Nora Quist")
    )

    def count_restrictions():
        bank.wait_for_books()
        return len(
            bank.staff["olga"].fetch(f"/v1/restrictions?account={bystander}")["restrictions"]
        )

    with bank.staff["olga"].open_wallet() as olga, bank.staff["omar"].open_wallet() as omar:
        assert olga.link_customer(customer, [suspect])
        assert olga.restrict(suspect, RestrictionFlag.NO_DEBITS, customer=True)
        for account in (bank.settlement_account, bystander):
            assert olga.link_customer(customer, [account]).reason.code == FIRST
        assert olga.link_customer(secrets.token_bytes(32), [omar.account]).reason.code == FIRST
        assert omar.link_customer(customer, [bystander])
        assert omar.unlink_customer(bystander).reason.code == FIRST
        assert count_restrictions() == 1
    bank.staff["olga"].run("controls", "unlink", bystander, signs=True)
    assert count_restrictions() == 0


def test_attester_blocks_nothing_for_an_unfunded_payment(production):
    payer, payee = production.banks
    amount = format_amount(payer.fetch_balance_minor("USD") + 10_000_01)
    order = payer.hub.send(
        payer.hub.new_customer(), payee.hub.new_customer(), amount, currency="USD"
    )
    approval = find_approval(payer.staff["ben"], order)
    payer.staff["ben"].run("approval", "approve", approval["id"], signs=True, exit_code=(0, 3))
    with payer.staff["ben"].open_wallet() as ben, open_attester_wallet(payer) as attester:
        (queued,) = wait_until(lambda: ben.queue("USD").payments, "nothing is queued")
        digest = ben.fetch_outcome(queued.payer, queued.id).reference.digest
        wallet = attester.wallet
        *envelope, _ = build_envelope(
            wallet.terms, wallet.account, secrets.token_bytes(32), wallet.now_ms(), None
        )
        ending = Attest(
            *envelope,
            queued.payer.rjust(32, b"\0"),
            int(Subject.PAUSE),
            int(PauseAction.END),
            queued.id,
        )
        assert attester.send(attester.sign(ending))
        block = attester.restrict(
            queued.payer, RestrictionFlag.BLOCK_AMOUNT, amount=amount, asset="USD", reference=digest
        )
    assert block.reason.code == "INSUFFICIENT_FUNDS"
    assert payer.hub.wait_for_status(order).code == "RJCT"
