"""The sustained run chooses its rate by the idle cores, and passes only on complete evidence."""

import asyncio
from random import Random
from unittest import mock  # pytest would unwrap a global `call` until the memory runs out
from unittest.mock import AsyncMock, Mock

import pytest

import bench
from benches.bank_age import jobs, long_run, run_record
from benches.bank_age.banks import SERVICES
from benches.bank_age.jobs import DATABASE
from benches.bank_age.past_payments import is_busy_payment
from benches.bank_age.population import AGED, build_listed_name, build_person
from benches.bank_age.run_record import InstantPayment, Period, RunRecord, Sample
from benches.bank_age.run_report import list_measures
from benches.bank_age.steady_load import choose_rate
from localnet.errors import ScriptError

PERIODS = run_record.FIRST, run_record.FAILOVER, run_record.WARM_UP, run_record.LAST


@pytest.fixture
def record():
    """A run that meets every target. Each period lasts 100 s."""
    record = RunRecord(100, 1, per_s=1, case_page_cpu_ms=300, differences_minor={"a": 0, "b": 0})
    for time_s in range(0, 401, 10):
        cpu_s = dict.fromkeys((*SERVICES, DATABASE), time_s / 10)
        record.samples.append(Sample(time_s, time_s, 0, cpu_s, dict.fromkeys(SERVICES, 100)))
    for index, name in enumerate(PERIODS):
        record.periods[name] = Period(*record.samples[10 * index : 10 * index + 11 : 10])
    record.instant_payments += [InstantPayment(sent_s, 8, "AB05") for sent_s in (93, 199)]
    record.instant_payments.append(InstantPayment(300, 1, ""))
    return record


def list_failures(record):
    return [measure.label.split()[0] for measure in list_measures(record) if not measure.has_passed]


def test_each_missed_target_fails_its_measure(record):
    assert list_failures(record) == []
    record.instant_payments.append(InstantPayment(201, 8, "AB05"))
    for sample in record.samples[-3:]:
        sample.memory_mb[SERVICES[1]] = 111
    record.samples[-1].cpu_s[DATABASE] += 4.1
    record.case_page_cpu_ms, record.differences_minor["b"] = 301, -1
    record.errors.append("statement: incomplete")
    assert list_failures(record) == ["Instant", "Memory", "CPU", "CPU", "Ledger", "Failed"]


def test_saved_record_is_reported_and_an_interrupted_run_fails(record, tmp_path, capsys):
    file = tmp_path / "run.json"
    record.save(file)
    assert bench.main(["sustained", f"--report={file}"]) == 0
    assert "FAIL" not in capsys.readouterr().out
    del record.periods[run_record.LAST]
    for interrupted in record, RunRecord(100, 1):
        interrupted.save(file)
        assert bench.main(["sustained", f"--report={file}"]) == 1
        assert list_failures(interrupted)[:5] == ["Instant", *3 * ["Memory"], "CPU"]


async def test_rate_is_half_of_the_peak_unless_that_leaves_too_little_idle():
    async def measure_idle_share(per_s):
        return 1 - per_s / 20

    async def stay_busy(_per_s):
        return 0

    assert await choose_rate(24, measure_idle_share) == 12
    assert 14 < await choose_rate(100, measure_idle_share) <= 15
    with pytest.raises(ScriptError, match="stop other work"):
        await choose_rate(100, stay_busy)


async def test_run_reaches_its_end_although_every_job_fails_or_hangs(monkeypatch, tmp_path):
    fail = Mock(side_effect=ScriptError("broken"))
    monkeypatch.setattr(long_run, "JOB_TIMEOUT_S", 0)
    monkeypatch.setattr(long_run, "back_up_continuously", fail)
    monkeypatch.setattr(long_run, "run_on_stores", fail)
    monkeypatch.setattr(long_run.commands, "erase", fail)
    bank_jobs = AsyncMock(bank=Mock(read_usage=fail), read_database_cpu_s=float)
    bank_jobs.traffic.settled = 0
    bank_jobs.traffic.request_statement = lambda _day: asyncio.Event().wait()
    for job in bank_jobs.measure_failover, bank_jobs.rescreen, bank_jobs.measure_case_cpu_ms:
        job.side_effect = fail.side_effect
    record = RunRecord(100, 0.001, per_s=1)
    await long_run.LongRun(bank_jobs, record, tmp_path / "run.json").run()
    assert run_record.LAST in record.periods
    failed = {error.split()[0].rstrip(",") for error in record.errors}
    jobs_in_order = "failover", "warm-up", "list", "statement", "backup", "erasure", "case", "alert"
    assert failed == set(jobs_in_order)


async def test_failed_failover_restarts_the_first_instance(monkeypatch):
    instances = Mock()
    monkeypatch.setattr(jobs, "_configure_standby", lambda _bank: instances.standby)
    monkeypatch.setattr(jobs, "locate_gateway", Mock())
    traffic = Mock(gateways={AGED: []}, pay=AsyncMock(side_effect=TimeoutError))
    with pytest.raises(TimeoutError):
        await jobs.BankJobs(instances.first, traffic, [], Mock(), Mock()).measure_failover()
    assert instances.mock_calls[-3:] == [
        mock.call.first.kill(),
        mock.call.first.start(),
        mock.call.standby.stop(),
    ]


def test_listed_surname_is_too_long_to_resemble_a_customers():
    rng = Random(0)
    listed = min(len(build_listed_name(rng).split()[1]) for _ in range(100))
    customer = max(len(build_person(AGED, number).name.split()[1]) for number in range(100))
    assert (listed, customer) == (14, 9)


def test_busiest_customer_has_ten_thousand_payments_in_both_directions():
    numbers = list(filter(is_busy_payment, range(200_000)))
    assert (len(numbers), max(numbers) < 100_000) == (10_000, True)
    assert sum(number % 2 for number in numbers) == 5_000
