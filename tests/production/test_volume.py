"""Sanctions controls hold on a settlement account with many blocked amounts and holds.

The account stays crowded, so this test runs late. Use `-s` to see the costs.
"""

import json
import os
import time
from contextlib import suppress
from pathlib import Path
from secrets import token_bytes
from statistics import median

import pytest

from localnet.network import http_get
from localnet.payment_hub import Status
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.common.time_units import HOUR_MS
from tallystick.network.wire.bounds import RESTRICTIONS_MAX
from tallystick.network.wire.transactions import Instruction, Leg, Restrict
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.core.tx_builder import build_envelope
from tests.production.cases import open_attester_wallet

FEW, BATCH_SIZE = 10, 250


def measure_cpu_s(action, repetitions):
    """Return the median CPU time of all the network's processes during an action."""
    costs_s = []
    for _ in range(repetitions):
        before = read_cpu_times_s()
        action()
        costs_s.append(
            sum(time_s - before.get(pid, 0) for pid, time_s in read_cpu_times_s().items())
        )
    return round(median(costs_s), 2)


def read_cpu_times_s():
    """Return the CPU time of each process that this one has started, directly or not."""
    stats = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # it has ended
            stats[path.parent.name] = path.read_text().rpartition(")")[2].split()
    pids = [str(os.getpid())]
    for parent in pids:
        pids += [pid for pid, fields in stats.items() if fields[1] == parent]
    return {pid: sum(map(int, stats[pid][11:13])) / os.sysconf("SC_CLK_TCK") for pid in pids[1:]}


def wait_for_scoring(bank):
    """Wait until the books and the fraud service have no backlog that would count as a cost."""
    height = bank.party.fetch_status()["height"]
    wait_until(
        lambda: json.loads(http_get(bank.fraud_port, "/readyz")[1])["height"] >= height,
        f"the fraud service of {bank.name} lacks block {height}",
        5 * TIMEOUT_S,
        ignoring=OSError,
    )


def measure_idle_cpu_s():
    return measure_cpu_s(lambda: time.sleep(2), 5)  # the length of a sample


def wait_until_idle(idle_s):
    """Each new hold is screened once more, which no status reports."""
    wait_until(lambda: measure_idle_cpu_s() < 2 * idle_s, "the banks stay busy", 5 * TIMEOUT_S)


def submit_in_batches(client, count, build, expected):
    wallet = client.wallet
    for start in range(0, count, BATCH_SIZE):
        envelopes = (
            build_envelope(wallet.terms, wallet.account, token_bytes(32), wallet.now_ms(), None)
            for _ in range(min(BATCH_SIZE, count - start))
        )
        signed = [client.sign(build(envelope)) for envelope in envelopes]
        results = client.submit_many(signed, wait="ordered", timeout_s=TIMEOUT_S)
        assert [result for result in results if not isinstance(result, expected)] == []


def block_cents(bank, count):
    target = bytes.fromhex(bank.settlement_account), False, False
    cent = int(RestrictionFlag.BLOCK_AMOUNT), 0, "EUR", 1
    with open_attester_wallet(bank) as attester:
        submit_in_batches(
            attester,
            count,
            lambda envelope: Restrict(*envelope, *target, token_bytes(32), *cent),
            Settled,
        )


def hold_cents(bank, payee, count):
    account, reference = bank.settlement_account, token_bytes(32)
    leg = Leg(bytes.fromhex(account), bytes.fromhex(payee.settlement_account), "EUR", 1)
    with (
        bank.staff["tara"].open_wallet() as tara,
        bank.staff["olga"].open_wallet() as olga,
        bank.staff["omar"].open_wallet() as omar,
    ):
        terms = {
            "legs": (leg,),
            "options": int(InstructionOption.MAY_HOLD),
            "settle_by_ms": tara.wallet.now_ms() + HOUR_MS,
        }
        assert olga.restrict(account, RestrictionFlag.REVIEW, reference=reference)
        submit_in_batches(tara, count, lambda envelope: Instruction(*envelope, **terms), Held)
        olga.lift(account, reference=reference)
        assert omar.lift(account, reference=reference)


@pytest.mark.parametrize(
    ("count", "repetitions"), [(2 * FEW, 1), pytest.param(20_000, 15, marks=pytest.mark.long)]
)
def test_crowded_account_blocks_listed_money_and_pays(production, count, repetitions):
    bank, other = production.banks

    def fetch_controls():
        with bank.staff["olga"].open_wallet() as wallet:
            return wallet.controls(bank.settlement_account).own

    def sum_blocks(controls):
        return sum(entry.amount_minor for entry in controls.restrictions if entry.asset == "EUR")

    def pay():
        _, status = bank.hub.pay(bank.hub.new_customer(), other.hub.new_customer(), "1.00")
        assert status == Status("ACSC")

    def receive_listed_money():
        expected_minor = sum_blocks(fetch_controls()) + 35_00
        debtor = other.hub.new_customer(bank.listed_name)
        assert other.hub.pay(debtor, bank.hub.new_customer(), "35.00")[1] == Status("ACSC")
        wait_until(lambda: sum_blocks(fetch_controls()) == expected_minor, "nothing is blocked")

    before = fetch_controls()
    costs_s, idle_s = [], 0
    for added_count in (FEW, count - FEW):
        hold_cents(bank, other, added_count)
        block_cents(bank, added_count)
        wait_for_scoring(bank)
        wait_for_scoring(other)
        if idle_s:
            wait_until_idle(idle_s)
        elif repetitions > 1:
            idle_s = measure_idle_cpu_s()
        actions = pay, receive_listed_money
        costs_s.append([measure_cpu_s(action, repetitions) for action in actions])
    print(f"CPU seconds to pay and to block, with {FEW} and with {count}: {costs_s}")

    after = fetch_controls()
    assert dict(after.reserved)["EUR"] >= count
    assert len(after.restrictions) <= max(RESTRICTIONS_MAX, len(before.restrictions)) + 1
    bank.wait_for_books()
    assert sum(bank.fetch_blocked_amounts("EUR")) == sum_blocks(after)
    assert sum_blocks(after) == sum_blocks(before) + count + 2 * repetitions * 35_00
    shown = bank.staff["olga"].query("controls", "show", bank.settlement_account)
    assert any(entry["is_total"] for entry in shown["restrictions"])
