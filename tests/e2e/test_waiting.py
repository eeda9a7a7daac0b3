"""Held payments on real nodes, as the payer, the bank's reviewers and the payee see them through
the SDK.
"""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tallystick import LocalSigner
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Subject
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.core.account_limits import Bound
from tallystick.wallet.core.outcomes import Expired, Interim, Outcome, Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import OutcomeUnknown

LIMITS = {
    "limit": [
        {"asset": "USD", "tier": 1, "one_payment": "100.00", "in_24_hours": "250.00", "people_decide": "50000.00"}
    ]
}  # fmt: skip
LAPSES_S = 20
"""Long enough to order a payment on a busy machine. It elapses while the tests before the expiry
test run.
"""


class Stage:
    """A network at the latest protocol level. Alice, a bank-a customer, needs a review for payments
    above 100.00.
    """

    def __init__(self, net: RunningNetwork) -> None:
        self.net = net
        net.raise_level()
        self.alice, self.officer = LocalSigner.generate(), LocalSigner.generate()
        self.account: AccountId = net.open_account("bank-a", self.alice)
        self.desk: AccountId = net.open_account("bank-a", self.officer)
        self.shop = net.account("bank-b")
        net.fund(self.account, "10000.00")
        with net.blocking_wallet("central-bank") as governor:
            assert isinstance(governor.change(LIMITS), Settled)
        key = LocalSigner.generate()
        other = net.open_account("bank-a", key)
        net.fund(other, "300.00")
        with net.blocking_wallet("bank-a", other, key) as customer:
            self.forgotten = customer.pay(
                self.shop, "300.00", "USD", may_wait=True, valid_for_s=LAPSES_S
            )


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    folder = tmp_path_factory.mktemp("waiting") / "net"
    with running_network(folder, parameters=Parameters(window_ms=2_000)) as net:
        yield Stage(net)


async def test_a_payment_waits_until_the_bank_lets_it_go(stage: Stage) -> None:
    net = stage.net
    async with (
        net.wallet("bank-a", stage.account, stage.alice) as alice,
        net.wallet("bank-a") as bank,
    ):
        plain = await alice.pay(stage.shop, "200.00", "USD")
        assert isinstance(plain, Rejected)
        before = (await alice.balance(confirmed=True)).minor["USD"]
        waits = await alice.pay(stage.shop, "200.00", "USD", id="rent-7", may_wait=True)
        assert isinstance(waits, Interim)
        assert waits.state == "held"
        assert not waits
        assert (await alice.balance()).minor["USD"] == before - 200_00
        again = await alice.pay(stage.shop, "200.00", "USD", id="rent-7", may_wait=True)
        assert isinstance(again, Interim)
        assert again.reference.digest == waits.reference.digest
        with pytest.raises(OutcomeUnknown, match="An earlier payment with this id is not final"):
            await alice.pay(stage.shop, "200.00", "USD", id="rent-7")
        assert isinstance(await bank.let_go(waits), Settled)
        ended = await alice.end_of(waits, timeout_s=20)
        assert isinstance(ended, Settled)
        assert ended.payment is not None
        assert ended.payment.amount_minor == 200_00
        late = await bank.deny(waits)
        assert isinstance(late, Rejected)
        assert late.reason is RejectReason.NOT_WAITING
        for may_wait in (True, False):
            once = await alice.pay(stage.shop, "200.00", "USD", id="rent-7", may_wait=may_wait)
            assert isinstance(once, Settled)
            assert once.settled_before
        assert (await alice.balance()).minor["USD"] == before - 200_00


async def test_denied_taken_back_and_lapsed_payments_give_the_money_back(stage: Stage) -> None:
    net = stage.net
    async with (
        net.wallet("bank-a", stage.account, stage.alice) as alice,
        net.wallet("bank-a") as bank,
    ):
        before = (await alice.balance(confirmed=True)).minor["USD"]
        denied, taken_back = [
            await alice.pay(stage.shop, "300.00", "USD", may_wait=True) for _ in range(2)
        ]
        assert isinstance(await bank.deny(denied), Settled)
        assert isinstance(await alice.cancel(taken_back), Settled)
        ends = [await alice.end_of(each, timeout_s=20) for each in (denied, taken_back)]
        assert [type(each) for each in ends] == [Rejected, Rejected]
        assert [each.reason for each in ends] == [RejectReason.DENIED, RejectReason.CANCELLED]
        assert (await alice.balance()).minor["USD"] == before


async def test_above_the_banks_amount_two_people_decide(stage: Stage) -> None:
    net = stage.net
    async with (
        net.wallet("bank-a", stage.account, stage.alice) as alice,
        net.wallet("bank-a") as bank,
        net.wallet("bank-a", stage.desk, stage.officer) as desk,
        net.wallet("bank-b") as stranger,
    ):
        assert isinstance(await bank.appoint([stage.desk], {"USD": "1000.00"}), Settled)
        waits = await alice.pay(stage.shop, "1500.00", "USD", may_wait=True)
        foreign = await stranger.let_go(waits)
        assert isinstance(foreign, Rejected)
        assert foreign.reason is RejectReason.NOT_WAITING
        assert isinstance(await desk.let_go(waits), Settled)
        assert isinstance(await alice.resolve(waits.reference), Interim)
        twice = await desk.let_go(waits)
        assert isinstance(twice, Rejected)
        assert twice.reason is RejectReason.SECOND_PERSON
        assert isinstance(await bank.let_go(waits), Settled)
        assert isinstance(await alice.end_of(waits, timeout_s=20), Settled)


async def test_a_customer_reads_how_much_he_may_still_send_and_why(stage: Stage) -> None:
    async with stage.net.wallet("bank-a", stage.account, stage.alice) as alice:
        dollars = (await alice.limits()).assets["USD"]
        assert (str(dollars.next_payment), dollars.bound) == ("100.00", Bound.CAP)
        assert str(dollars.asks_up_to) == "50000.00"
        for amount in ("100.00", "90.00"):
            assert await alice.pay(stage.shop, amount, "USD")
        dollars = (await alice.limits()).assets["USD"]
        assert (str(dollars.next_payment), dollars.bound) == ("60.00", Bound.ROLLING)
        assert dollars.more_at_ms is not None
        assert await alice.pay(stage.shop, "60.00", "USD")
        assert not await alice.pay(stage.shop, "0.01", "USD")


def test_an_officer_works_at_the_terminal(stage: Stage) -> None:
    net = stage.net
    net.start_books()
    with net.blocking_wallet("bank-a", stage.account, stage.alice) as alice:
        waits = alice.pay(stage.shop, "400.00", "USD", may_wait=True)
    assert isinstance(waits, Interim)

    def tallystick(*words: str) -> dict[str, Any]:
        run = subprocess.run(
            [sys.executable, "-m", "tallystick", *words, "--as", "bank-a", "--json"],
            cwd=net.folder, capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert run.stderr == ""
        return json.loads(run.stdout)

    listed, ends_s = dict[str, Any](), time.monotonic() + 120
    while waits.reference.digest.hex() not in listed:  # the books service may be lagging
        assert time.monotonic() < ends_s, listed
        listed = {each["digest"]: each for each in tallystick("waiting", "list")["waiting"]}
    case = listed[waits.reference.digest.hex()]
    assert (case["amount"], case["asset"], case["payee"]) == ("400.00", "USD", stage.shop.hex())
    assert ("R01", "HOLD") in [(each["rule"], each["decision"]) for each in case["findings"]]
    assert case["usual"]["days"] == 30
    assert tallystick("waiting", "deny", case["digest"])["outcome"] == "settled"
    assert case["digest"] not in [
        each["digest"] for each in tallystick("waiting", "list")["waiting"]
    ]
    assert tallystick("account", "limits")["tier"] == 3


def test_a_payment_passes_once_the_approved_service_has_scored_it(stage: Stage) -> None:
    net = stage.net
    with net.blocking_wallet("central-bank") as governor:
        scores = {"asset": "USD", "tier": 1, "fraud_score": "80 %", "no_score": "wait"}
        assert isinstance(governor.change({"limit": [scores]}), Settled)
        role = {"role": "score", "holder": stage.desk.hex()}
        assert isinstance(governor.change({"role": [role]}), Settled)
    key = (
        LocalSigner.generate()
    )  # a new account, because earlier payments count against the other accounts' limits
    account = net.open_account("bank-a", key)
    net.fund(account, "10.00")
    with (
        net.blocking_wallet("bank-a", account, key) as alice,
        net.blocking_wallet("bank-a", stage.desk, stage.officer) as service,
    ):

        def pay(score: int) -> Outcome:
            def ask(signed: Signed) -> None:
                said = service.attest(signed.reference.digest, Subject.SCORE, score)
                assert isinstance(said, Settled)

            return alice.pay(stage.shop, "1.00", "USD", may_wait=True, keep=ask)

        assert isinstance(pay(120), Settled)
        assert isinstance(pay(8_000), Interim)
        assert isinstance(alice.pay(stage.shop, "1.00", "USD", may_wait=True), Interim)
        assert isinstance(alice.pay(stage.shop, "1.00", "USD"), Settled), "a Transfer needs none"
    with net.blocking_wallet("central-bank") as governor:
        off = {"asset": "USD", "tier": 1, "fraud_score": "off"}
        assert isinstance(governor.change({"limit": [off]}), Settled)


async def test_what_nobody_decides_lapses(stage: Stage) -> None:
    assert isinstance(stage.forgotten, Interim)
    async with stage.net.wallet("bank-a") as bank:
        ended = await bank.end_of(stage.forgotten, timeout_s=180)
    assert isinstance(ended, Expired)
    assert ended.reason is RejectReason.NOBODY_DECIDED
