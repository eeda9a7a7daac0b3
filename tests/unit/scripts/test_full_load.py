"""A measurement under full load presigns enough payments for a machine of any speed."""

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from benches import measurement
from benches.load import LoadGenerator
from benches.settlement import measure_overload, throughput
from localnet.bulk_client import FINAL, Reply, TransactionStatus
from localnet.network import LocalNetwork


class SimulatedMachine:
    """A validator and its load generator, in virtual time. `get_rate` gives the payments per second
    of each run, from its number.
    """

    members = running = ("bank-a",)

    def __init__(self, get_rate: Callable[[int], int]) -> None:
        self.presigned_per_s = measurement.PRESIGNED_PER_S_INITIAL
        self.now_s = self.settled = self.stock = 0.0
        self.runs = 0
        self._get_rate = get_rate

    def ask(self, command, count):
        if command == "stock":
            self.stock = max(self.stock, count)

    def send(self, _command, seconds, **_options):
        self._rate, self.runs = self._get_rate(self.runs), self.runs + 1
        self._ran_out = self.stock < self._rate * seconds
        self._end_s = self.now_s + min(seconds, self.stock / self._rate)

    def wait_for_reply(self, timeout_s):
        elapsed_s = min(timeout_s, self._end_s - self.now_s)
        self.now_s += elapsed_s
        self.settled += self._rate * elapsed_s
        self.stock -= self._rate * elapsed_s

    def read_reply(self):
        self.wait_for_reply(float("inf"))
        overload = {"offered_per_s": 0, "refused": 0, "recovery_ms": 0}
        return {"ran_out": self._ran_out, "settled_per_s": self._rate} | overload

    def cpu_s(self, _name):
        return self.now_s

    def fetch_metrics(self, _name):
        counters = "settled", "sampled_signatures", "checked"
        timers = "sampled_signature_cpu_seconds", "check_cpu_seconds"
        return {f"tallystick_{name}_total": self.settled for name in (*counters, *timers)}


@pytest.fixture
def create_machine(monkeypatch):
    def create(get_rate):
        machine = SimulatedMachine(get_rate)
        monkeypatch.setattr(measurement, "time", SimpleNamespace(monotonic=lambda: machine.now_s))
        return machine

    return create


@pytest.mark.parametrize("rate", [50, 1_001, 9_001, 10**6, 10**9])
def test_throughput_is_exact_after_at_most_one_discarded_run(create_machine, rate):
    machine = create_machine(lambda _: rate)
    assert throughput(machine, machine, 30, 200, 16)["settled_per_s"] == pytest.approx(rate)
    assert machine.runs <= 2


@pytest.mark.parametrize("rate", [50, 9_001, 10**9])
def test_overload_is_measured_at_any_speed(create_machine, rate):
    machine = create_machine(lambda _: rate)
    assert measure_overload(machine, machine, rate, 200)["settled_ratio"] == 1


def test_run_that_runs_out_never_counts_when_the_machine_speeds_up(create_machine):
    rates = 5_000, 8_000, 40_000, 40_000
    machine = create_machine(rates.__getitem__)
    assert throughput(machine, machine, 30, 200, 16)["settled_per_s"] == pytest.approx(40_000)
    assert machine.runs == len(rates)


@pytest.mark.parametrize(
    ("command", "options"), [("saturate", {"in_flight": 2}), ("flood", {"rate": 10**9})]
)
async def test_load_generator_reports_that_it_ran_out(tmp_path, monkeypatch, command, options):
    async def settle(bodies, *_):
        return Reply((TransactionStatus(FINAL, b"", 0, 1, 0),) * len(bodies), ())

    async def skip_recovery():
        return 0.0

    generator = LoadGenerator(LocalNetwork.init_at_genesis(tmp_path / "network", members=1))
    (bank,) = generator.banks
    await bank.client.close()
    monkeypatch.setattr(bank.pool, "submit", settle)
    monkeypatch.setattr(generator, "_measure_recovery_ms", skip_recovery)
    bank.ready.extend([b"payment"] * 25)
    reply = await getattr(generator, command)(seconds=86_400, batch=10, **options)
    assert (reply["ran_out"], reply["settled"]) == (True, 25)
    assert reply["settled_per_s"] > 0
