"""Property: repeating a call that has an explicit or derived id has no second effect.

Each scenario is a series of SDK calls in which later calls end, replace or undo what earlier ones
did. A seeded generator interleaves the scenarios, and repeats earlier calls from other wallets,
some with a clock that is past every deadline. A repeated call must sign nothing, and must return
the current outcome of its operation.

A request, deal or refund that the ledger rejects immediately is not repeated here, because such a
call had no effect and its retry is a new attempt by design.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from operator import methodcaller

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick import Deal, LocalSigner, Outcome, RestrictionFlag, Wallet
from tallystick.common.clock import unix_ms
from tallystick.testing import RunningNetwork
from tallystick.wallet.transport.endpoints import Timeouts
from tests.networks import run_network

SEED = 47
LIMITS = {"one_payment": "100.00", "in_24_hours": "90000.00", "review_limit": "5000.00"}
HELD_AMOUNT = "150.00"
"""An amount that is held for review."""
LATE_MS = 2 * 3_600_000
"""How far the late wallets' clocks are ahead. All deadlines in the scenarios are earlier."""


class Call:
    """One SDK call by one actor, and the result that it must have at first."""

    def __init__(self, actor: str, method: str, *args: object, expect: str = "", **options: object):
        self.actor, self.expect = actor, expect
        self.run: Callable[[Wallet], Awaitable[Outcome]] = methodcaller(method, *args, **options)
        self.outcome: Outcome | None = None
        self.is_repeatable = not options.get("again")
        self.successor: Call | None = None
        """A call with `again`, whose attempt continues this operation."""

    def __repr__(self) -> str:
        return f"{self.actor}: {self.run}"


Scenario = Generator[Call, Outcome, None]


@dataclass
class CountingSigner:
    signer: LocalSigner
    key: bytes
    signatures: int = 0

    def sign(self, digest: bytes, transaction: object) -> bytes:
        self.signatures += 1
        return self.signer.sign(digest)


@dataclass
class Actors:
    """Every actor has three wallets: for first calls, for retries, and for late retries."""

    deadline: datetime = field(default_factory=lambda: datetime.now(UTC) + timedelta(hours=1))
    wallets: dict[str, list[Wallet]] = field(default_factory=dict)

    def __getitem__(self, actor: str) -> bytes:
        return self.wallets[actor][0].account

    def make_request(self, amount: str, **options: object) -> str:
        badge = self.wallets["bank-b"][0].sign_payee_credential(self["shop"], "Shop")
        shop = self.wallets["shop"][0]
        return str(
            shop.request(amount, "USD", "order", badge=badge, until=self.deadline, **options)
        )

    def make_deal(self, name: str, price: str) -> Deal:
        alice, shop = self["alice"], self["shop"]
        return Deal(
            name, [(alice, shop, price, "USD"), (shop, alice, "1.00", "USD")], self.deadline
        )


def payments_scenario(actors: Actors) -> Scenario:
    shop, settle_by_ms = actors["shop"], int(actors.deadline.timestamp() * 1_000)
    paid = yield Call("alice", "pay", shop, "9.00", "USD", id="pay", settle_by_ms=settle_by_ms)
    yield Call("shop", "refund", paid, "2.00", idempotency_key="part")
    yield Call("shop", "refund", paid)
    yield Call("alice", "pay", shop, "9000.00", "USD", id="large", expect="CAP_PER_PAYMENT")
    yield Call("alice", "pay_split", {shop: "1.00", actors["bank-b"]: "2.00"}, "USD", id="split")
    yield Call("alice", "pay_request", actors.make_request("3.00"))
    yield Call("alice", "pay_request", actors.make_request("4.00", several=True), id="gift")
    split = {shop: "1.00", actors["bank-b"]: "4.00"}
    yield Call("alice", "pay_request", actors.make_request("5.00", split=split))


def authorizations_scenario(actors: Actors) -> Scenario:
    terms, reserved = (actors["shop"], "20.00", "USD"), "AWAITING_CAPTURE"
    first = yield Call("alice", "authorize", *terms, id="a", until=actors.deadline, expect=reserved)
    yield Call("shop", "capture", first, "5.00")
    yield Call("shop", "void", first, expect="ALREADY_CAPTURED")
    second = yield Call("alice", "authorize", *terms, id="b", expect=reserved)
    yield Call("shop", "void", second.reference, id="void-b")
    yield Call("shop", "capture", second, expect="VOIDED")


def voided_requests_scenario(actors: Actors) -> Scenario:
    for is_paid_again in (False, True):
        request = actors.make_request("30.00", capture="manual")
        yield (first := Call("alice", "pay_request", request, expect="AWAITING_CAPTURE"))
        yield Call("shop", "void", request)
        if is_paid_again:
            first.successor = Call("alice", "pay_request", request, again=True, expect=first.expect)
            yield first.successor
            yield Call("shop", "capture", request, "10.00")


def two_payers_scenario(actors: Actors) -> Scenario:
    request = actors.make_request("31.00", capture="manual")
    yield Call("alice", "pay_request", request, expect="AWAITING_CAPTURE")
    yield Call("shop", "void", request)
    yield Call("bank-b", "pay_request", request, expect="AWAITING_CAPTURE")


def holds_scenario(actors: Actors) -> Scenario:
    terms, review = (actors["shop"], HELD_AMOUNT, "USD"), {"expect": "A_PERSON_DECIDES"}
    for actor, decision in (("bank-a", "release"), ("bank-a", "deny"), ("alice", "cancel")):
        for name, option in (("allow_hold", True), ("review_until", actors.deadline)):
            id_ = f"{decision}-{name}"
            held = yield Call("alice", "pay", *terms, id=id_, **{name: option}, **review)
            subject = held.reference.digest if decision == "deny" else held.reference
            yield Call(actor, decision, subject, id=f"decide-{id_}")


def cancelled_holds_scenario(actors: Actors) -> Scenario:
    review = {"allow_hold": True, "expect": "A_PERSON_DECIDES"}
    held = yield Call("alice", "pay_request", actors.make_request(HELD_AMOUNT), **review)
    yield Call("alice", "cancel", held, id="cancel-request")
    paid = yield Call("bank-b", "pay", actors["shop"], HELD_AMOUNT, "USD", id="to-refund")
    held = yield Call("shop", "refund", paid, **review)
    yield Call("shop", "cancel", held, id="cancel-refund")


def corrected_deal_scenario(actors: Actors) -> Scenario:
    first, second, third = (
        actors.make_deal("corrected", price) for price in ("7.00", "8.00", "9.00")
    )
    yield Call("alice", "commit", first, expect="AWAITING_COUNTERPARTY")
    yield Call("alice", "cancel_deal", first)
    yield Call("alice", "commit", second, expect="AWAITING_COUNTERPARTY")
    yield Call("alice", "cancel_deal", third)  # only the name must match
    yield Call("alice", "commit", third, expect="AWAITING_COUNTERPARTY")
    yield Call("shop", "commit", third)


def replaced_deal(actors: Actors) -> Scenario:
    """A late cancellation of terms that have ended must leave their successor in place."""
    old, new = (actors.make_deal("replaced", price) for price in ("7.00", "8.00"))
    side = yield Call("alice", "commit", old, expect="AWAITING_COUNTERPARTY")
    yield Call("bank-a", "deny", side.reference, id="deny-deal")
    yield Call("alice", "commit", new, expect="AWAITING_COUNTERPARTY")
    yield Call("alice", "cancel_deal", old, expect="NOT_PENDING")
    yield Call("shop", "commit", new)


def recommitted_deal_scenario(actors: Actors) -> Scenario:
    deal = actors.make_deal("recommitted", "6.00")
    yield (first := Call("alice", "commit", deal, expect="AWAITING_COUNTERPARTY"))
    yield Call("alice", "cancel_deal", deal)
    first.successor = Call("alice", "commit", deal, again=True, expect=first.expect)
    yield first.successor


def queues_scenario(actors: Actors) -> Scenario:
    terms = actors["bank-b"], "50.00", "EUR"
    queue_options = {"latest": actors.deadline, "expect": "INSUFFICIENT_FUNDS"}
    for id_ in ("first", "second"):
        yield Call("bank-a", "queue_payment", *terms, id=id_, **queue_options)
    yield Call("bank-a", "move_to_front", "second", id="front")
    yield Call("bank-a", "move_to_end", "second", id="end")
    yield Call("bank-a", "set_priority", "first", "urgent", id="urgent")
    yield Call("bank-a", "set_priority", "first", "normal", id="normal")
    yield Call("bank-a", "cancel_queued", "first")
    yield Call("bank-a", "cancel_queued", "second", id="revoke")


def administration_scenario(actors: Actors) -> Scenario:
    yield Call("central-bank", "issue", actors["central-bank"], "10.00", "USD", id="issue")
    yield Call("central-bank", "redeem", "10.00", "USD", id="redeem")
    old_key, new_key = LocalSigner.generate().key, LocalSigner.generate().key
    account = (yield Call("bank-b", "open_account", [old_key], id="open")).opened
    yield Call("bank-b", "replace_keys", [new_key], holder=account, id="new-keys")
    yield Call("bank-b", "replace_keys", [old_key], holder=account, id="old-keys")
    yield Call("bank-b", "restrict", account, RestrictionFlag.NO_DEBITS, id="freeze")
    yield Call("bank-b", "lift", account, id="lift")
    yield Call("bank-b", "set_reviewers", [account], id="appoint")
    yield Call("bank-b", "set_reviewers", [], id="dismiss")
    for holder, id_ in ((account, "assign"), (None, "unassign")):
        yield Call("bank-b", "assign_bank_role", "settlement-account", holder, id=id_)
    for amount in ("10.00", "20.00"):
        limit = {"asset": "EUR", "tier": 0, "one_payment": amount, "in_24_hours": amount}
        yield Call("central-bank", "apply_change", {"limit": [limit]}, id=f"limit-{amount}")


SCENARIOS = (
    payments_scenario,
    authorizations_scenario,
    voided_requests_scenario,
    two_payers_scenario,
    holds_scenario,
    cancelled_holds_scenario,
    corrected_deal_scenario,
    replaced_deal,
    recommitted_deal_scenario,
    queues_scenario,
    administration_scenario,
)
OPTIONAL_LOOKUP_TIMEOUTS = (
    "payment_requests.request_payer.LOOKUP_TIMEOUT_S",
    "submission.idempotency.ID_LOOKUP_TIMEOUT_S",
)


@pytest.fixture
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("repeated") / "net", members=1) as running:
        with running.blocking_wallet("central-bank") as governor:
            assert governor.apply_change({"limit": [{"asset": "USD", "tier": 1, **LIMITS}]})
        running.start_books()
        yield running


async def open_actors(net: RunningNetwork, stack: AsyncExitStack) -> Actors:
    """Customers' tokens are bound to their accounts."""
    actors = Actors()
    timeouts = Timeouts(connect_s=TIMEOUT_S, answer_s=TIMEOUT_S, unreachable_s=TIMEOUT_S)
    create_wallet = partial(Wallet, net.file, timeouts=timeouts)
    for name in ("central-bank", "bank-a", "bank-b", "alice", "shop"):
        if bank := {"alice": "bank-a", "shop": "bank-b"}.get(name):
            key = LocalSigner.generate()
            account = net.open_account(bank, key, 1)
            token = net.account_token(bank, account)
        else:
            key, account, token = net.signer(name), net.account(name), net.token(name)
        net.fund(account, "2000.00")
        actors.wallets[name] = [
            await stack.enter_async_context(
                create_wallet(CountingSigner(key, key.key), account, token, now_ms=clock)
            )
            for clock in (unix_ms, unix_ms, lambda: unix_ms() + LATE_MS)
        ]
    return actors


async def check_repetition(actors: Actors, call: Call, is_late: bool) -> None:
    wallet = actors.wallets[call.actor][1 + is_late]
    repeated = await call.run(wallet)
    assert wallet.signer.signatures == 0, call
    latest = call.successor if call.successor and call.successor.outcome is not None else call
    assert repeated == await wallet.fetch_outcome(latest.outcome.reference), call
    assert not repeated or repeated.settled_before, call


async def test_repeated_call_signs_nothing_and_returns_the_current_outcome(
    net: RunningNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    # If an optional lookup times out, the wallet signs and leaves deduplication to the ledger.
    for timeout in OPTIONAL_LOOKUP_TIMEOUTS:
        monkeypatch.setattr(f"tallystick.wallet.{timeout}", TIMEOUT_S)
    rng = random.Random(SEED)
    async with AsyncExitStack() as stack:
        actors = await open_actors(net, stack)
        running = [
            (scenario := make_scenario(actors), next(scenario)) for make_scenario in SCENARIOS
        ]
        repeatable: list[Call] = []
        while running:
            scenario, call = running.pop(rng.randrange(len(running)))
            wallet = actors.wallets[call.actor][0]
            call.outcome = await call.run(wallet)
            assert ("" if call.outcome else call.outcome.reason.code) == call.expect, call
            # A lookup in a lagging books service leads to a duplicate that the ledger rejects.
            await wallet.books.catch_up(wallet.account, call.outcome.height)
            if call.is_repeatable:
                repeatable.append(call)
            for earlier in (repeatable[-1], rng.choice(repeatable)):
                await check_repetition(actors, earlier, rng.random() < 0.5)
            with suppress(StopIteration):
                running.append((scenario, scenario.send(call.outcome)))
        for is_late in (False, True):
            await asyncio.gather(*(check_repetition(actors, call, is_late) for call in repeatable))
