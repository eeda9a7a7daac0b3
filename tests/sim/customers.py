"""The customers of bank 1 in a latency run: one with screened instant payments and holds, and
others that fill the bank's quota.
"""

from functools import partial
from math import ceil

from msgspec.structs import replace

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.transactions import Issue, OpenAccount
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.node.core.events import Wait
from tallystick.node.core.mempool import bank_quota
from tests.ledger_actions import TransactionBuilders, limit_row
from tests.sim.checkers import require
from tests.sim.crypto import derive_spend_public_key
from tests.sim.first_level import build_state_at_level

BANK, SCREENED_TIER, FLOODER_COUNT = 1, 1, 8
INSTANT_MS = 8_000 - 300
"""What remains of an instant payment's time once the payee's bank has accepted it."""
PAYMENT_EVERY_MS, RETRY_MS = 700, 20

FLOOD_PER_BLOCK = {"payments": 40, "declared work": 8, "undeclared work": 1}
"""About how many transactions of each flood fill a scaled block."""
FLOOD_BLOCK_MS = 1_000
"""The spare half of the capacity is a block in 500 ms. Malicious leaders waste up to half of it."""

LARGE_ACCOUNTS = [bytes([number]) * 20 for number in range(1, 13)]
"""Accounts with 64 balances each. Loading all of them takes a whole scaled budget."""


def build_initial_state(level, genesis):
    state = build_state_at_level(level, genesis)
    root = next(iter(state.accounts.values()))
    balances = tuple((f"A{number:02}", 0) for number in range(64))
    for serial, account in enumerate(LARGE_ACCOUNTS, 100):
        state.accounts[account] = replace(root, serial=serial, balances=balances)
    return state


class Customers(TransactionBuilders):
    asset, pending_ms = "USD", 300_000

    def __init__(self, world, clients):
        self.world, self.clients = world, clients
        self.root, self.payee = clients.payers[BANK].account, clients.payers[2].account
        self.open_count = self.instant_count = self.expired_count = self.captured_count = 0
        self.wait_ms_max = 0

    def sign(self, kind, account, /, **fields):
        payer = self.clients.find_payer(account)
        draft = kind(**self.clients.common_fields(payer) | fields)
        return decode(self.clients.purse.sign(draft, payer.key))

    def digest(self, transaction):
        return self.clients.purse.digest(transaction)

    def record(self, key):
        return self.world.honest_hosts[0].core.ledger.state.record(key)

    def account(self, name):
        return self.world.honest_hosts[0].core.ledger.account(name)

    @property
    def now_ms(self):
        return self.clients.fake_ledger.wall_clock_ms()

    def open_accounts(self):
        """Open an account for the bank's attester, the honest customer and each flooder."""
        self.flooders = []
        rule = limit_row("screening", 0, if_missing=3)
        self._submit(self.set_limits(self.root, rule, tier=SCREENED_TIER, for_bank=True))
        self._open_account(2, self._appoint_attester)
        self._open_account(SCREENED_TIER, self._fund_payer)
        for _ in range(FLOODER_COUNT):
            self._open_account(2, self.flooders.append)

    def _open_account(self, tier, on_opened):
        fields = {"keys": (derive_spend_public_key(50),), "threshold": 1, "seed": bytes(16)}
        opening = self.sign(OpenAccount, self.root, tier=tier, **fields)
        self.clients.new_keys[opening.id] = 50
        self._submit(opening, lambda outcome: on_opened(outcome.opened))

    def _appoint_attester(self, account):
        self.attester = account
        self._submit(self.assign_bank_role(self.root, "attester", account))

    def _fund_payer(self, account):
        self.payer, issuer = account, self.clients.payers[0].account
        self._submit(self.sign(Issue, issuer, creditor=account, asset="USD", amount_minor=1_000))

    def keep_paying(self, number=0):
        """Send instant payments, and a hold in place of every fourth. Each needs two blocks,
        because it is revealed only once its attestation is final.
        """
        if self.world.now_ms >= self.world.plan.chaos_ms:
            return
        if number % 4 == 1:
            payment = self.authorize(self.payer, self.payee, 1)
            on_outcome = partial(self._capture, payment)
        else:
            payment = self.transfer(
                self.payer, self.payee, 1, settle_by_ms=self.now_ms + INSTANT_MS
            )
            on_outcome = self._count_instant
        attestation = self.assess(self.attester, payment, screening_hit=False)
        self._submit(attestation, lambda _: self._submit(payment, on_outcome))
        self.world.schedule(PAYMENT_EVERY_MS, lambda: self.keep_paying(number + 1))

    def _count_instant(self, outcome):
        self.instant_count += 1
        self.expired_count += outcome.status != Status.SETTLED

    def _capture(self, hold, outcome):
        require(not outcome.final, "I14", f"a hold ended with reason {outcome.reason}")
        self.captured_count += 1
        self._submit(self.resolve(self.payee, hold, ResolveAction.CAPTURE))

    def _submit(self, transaction, on_outcome=None):
        """Submit a transaction until a validator admits it. By default, it must settle."""
        world, submitted_ms = self.world, self.world.now_ms
        host = self.clients.rng.choice(world.honest_hosts)
        self.open_count += 1

        def retry():
            self.open_count -= 1
            self._submit(transaction, on_outcome)

        def on_reply(answers):
            (answer,) = answers
            if answer.state != "final":
                require(answer.reason.retryable, "I14", f"a customer got {answer.reason}")
                world.schedule(RETRY_MS, retry)
                return
            self.open_count -= 1
            self.wait_ms_max = max(self.wait_ms_max, world.now_ms - submitted_ms)
            outcome = host.core.reader.receipt(answer.height, answer.index).outcome
            if on_outcome is None:
                require(outcome.status == Status.SETTLED, "I14", f"rejected: {outcome.reason}")
            else:
                on_outcome(outcome)

        world.submit(host, (encode(transaction),), Wait.FINAL, on_reply)

    def keep_flooding(self, strategy):
        """Fill the bank's quota at every honest validator.

        That exceeds half of the load, so the flood's own bound grows by the blocks that it fills.
        """
        world = self.world
        if strategy.customer_flood == "nothing" or world.now_ms >= world.plan.chaos_ms:
            return
        backlog = len(world.honest_hosts) * bank_quota.BANK_WAITING_MAX
        block_count = ceil(backlog / FLOOD_PER_BLOCK[strategy.customer_flood])
        world.waiting.overload_ms = block_count * FLOOD_BLOCK_MS
        for host in world.honest_hosts:
            count = host.core.pool.bank_quotas.count_free_places(BANK)
            senders = self.clients.rng.choices(self.flooders[: strategy.customer_count], k=count)
            raws = tuple(
                encode(self._make_flood(sender, strategy.customer_flood)) for sender in senders
            )
            if raws:
                self.open_count += 1
                world.submit(host, raws, Wait.FINAL, self._close_flood)
        world.waiting.overload_ms = 0
        world.schedule(strategy.customer_every_ms, lambda: self.keep_flooding(strategy))

    def _close_flood(self, _answers):
        self.open_count -= 1

    def _make_flood(self, sender, kind):
        if kind == "payments":
            return self.transfer(sender, self.payee, 1)
        payees = LARGE_ACCOUNTS if kind == "undeclared work" else self.flooders
        return self.split(sender, *[(payee, 1) for payee in payees if payee != sender])
