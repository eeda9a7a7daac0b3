"""The parts of the benchmark. Each compares runs that differ in one respect."""

import argparse
import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean

from benches.end_to_end import OVERLOAD
from benches.many_banks.traffic import Load, Traffic
from benches.payment_hubs import OVERLOAD_CONNECTIONS
from benches.runner import Result, log_progress

STEADY_CONNECTIONS = 100
SCALING_TARGETS = {2: "≥ 1.6", 4: "≥ 2.8"}


def build_row(
    label: str, figure: str, base: Sequence[Result], runs: Sequence[Result], target: str
) -> Result:
    """Compare the mean of a figure in `runs` with that in the `base` runs."""
    before, after = (fmean(run[figure] for run in group) for group in (base, runs))
    return {
        "label": label,
        "base": round(before, 1),
        "value": round(after, 1),
        "ratio": round(after / before, 2),
        "target": target,
        "timed_out": sum(run.get("timed_out", 0) for run in runs),
        "base_runs": base,
        "runs": runs,
    }


@dataclass(slots=True)
class Comparisons:
    """Runs parts on one network, and collects their rows."""

    traffic: Traffic
    options: argparse.Namespace
    rows: list[Result] = field(default_factory=list)

    @property
    def _full_load(self) -> Load:
        return Load(self.options.banks, self.options.payments, self.options.in_flight)

    @property
    def _steady_load(self) -> Load:
        per_s, seconds = self.options.rate, self.options.seconds
        load = Load(self.options.banks, per_s * seconds, STEADY_CONNECTIONS)
        return replace(load, per_s=per_s, seconds=seconds)

    async def compare_paying(self) -> None:
        await self._compare_banks("paying, payments/s", self._full_load, "≥ 0.85")

    async def compare_receiving(self) -> None:
        load = replace(self._full_load, is_incoming=True)
        await self._compare_banks("receiving, payments/s", load, "≥ 0.6")

    async def compare_latency(self) -> None:
        for label, is_incoming in ("paying", False), ("receiving", True):
            load = replace(self._steady_load, is_incoming=is_incoming)
            await self._compare_banks(f"{label}, median ms", load, "≤ +60 ms")

    async def compare_instant_payments(self) -> None:
        load = replace(_scale_load(self._full_load, 0.5), is_instant=True)
        await self._compare_banks("paying instantly, payments/s", load, "≥ 0.6")
        load = replace(load, is_incoming=True)
        await self._compare_banks("receiving instantly, payments/s", load, "≥ 0.6")

    async def compare_faults(self) -> None:
        await self._run_gateways(1, is_instant=True)
        for kind, is_instant in ("ordinary", False), ("instant", True):
            load = replace(self._steady_load, is_instant=is_instant)
            faulty = {
                f"{kind}, one bank {fault}, the others' median ms": replace(load, fault=fault)
                for fault in ("slow", "dead")
            }
            await self._alternate(load, faulty, "≤ 1.3")

    async def compare_overload(self) -> None:
        await self._overload_gateway("overload, payments/s", self._full_load)

    async def compare_limited_overload(self) -> None:
        load = replace(self._full_load, limited="gateway", share=0.5)
        await self._overload_gateway("overload on half a core, payments/s", load)

    async def compare_gateway_counts(self) -> None:
        """These rates include each camt.054, for which one instance follows the ledger."""
        share, base = self.options.share, dict[str, Result]()
        for count in 1, *SCALING_TARGETS:
            await self._run_gateways(count)
            load = replace(_scale_load(self._full_load, share), limited="gateway", share=share)
            load = replace(load, payments=count * load.payments)
            incoming = replace(load, is_incoming=True, in_flight=2 * load.in_flight)
            for direction, variant in ("paying", load), ("receiving", incoming):
                run = await self.traffic.measure(variant)
                first = base.setdefault(direction, run)
                if target := SCALING_TARGETS.get(count):
                    label = f"{direction} with {count} gateways, payments/s"
                    self.rows.append(build_row(label, "notified_per_s", [first], [run], target))

    async def compare_fraud_processes(self) -> None:
        """Only one instance is active, so it grows with `screening_processes`."""
        await self._run_gateways(1)
        bank, share = self.traffic.bank, self.options.share
        load = replace(_scale_load(self._full_load, 0.5), limited="fraud", share=share)
        base = await self.traffic.measure(load)
        for count in SCALING_TARGETS:
            await asyncio.to_thread(bank.restart_fraud_service, count - 1)
            label = f"paying with {count} fraud processes, payments/s"
            run = await self.traffic.measure(load)
            self.rows.append(build_row(label, "per_s", [base], [run], ""))

    async def _overload_gateway(self, label: str, load: Load) -> None:
        await self._run_gateways(1)
        peak = await self.traffic.measure(load)
        seconds = self.options.overload_seconds
        load = replace(
            load,
            payments=round(peak["per_s"] * seconds) + OVERLOAD_CONNECTIONS,
            in_flight=OVERLOAD_CONNECTIONS,
            per_s=OVERLOAD * peak["per_s"],
            seconds=seconds,
        )
        run = await self.traffic.measure(load)
        self.rows.append(build_row(label, "per_s", [peak], [run], "≥ 0.8"))

    async def _compare_banks(self, label: str, load: Load, target: str) -> None:
        await self._run_gateways(1, load.is_instant)
        await self._alternate(replace(load, banks=1), {label: load}, target)

    async def _alternate(self, base: Load, variants: Mapping[str, Load], target: str) -> None:
        """Run the loads in turn. Every second round is reversed, which spreads drift evenly."""
        log_progress("; ".join(variants))
        runs: dict[Load, list[Result]] = {load: [] for load in (base, *variants.values())}
        for number in range(self.options.rounds):
            for load in reversed(runs) if number % 2 else iter(runs):
                runs[load].append(await self.traffic.measure(load))
        figure = "p50_ms" if base.per_s else "per_s"
        for label, load in variants.items():
            self.rows.append(build_row(label, figure, runs[base], runs[load], target))

    async def _run_gateways(self, count: int, is_instant: bool = False) -> None:
        """Run this many gateways, and warm up new ones in both directions."""
        bank, banks = self.traffic.bank, self.options.banks
        pids = bank.pids
        await asyncio.to_thread(bank.run_gateways, count, is_instant or self.options.instant)
        if bank.pids != pids:
            log_progress("warm-up")
            load = Load(banks, 2 * banks * count, 2 * banks)
            await self.traffic.measure(load)
            await self.traffic.measure(replace(load, payments=2 * banks * count, is_incoming=True))


def _scale_load(load: Load, factor: float) -> Load:
    payments, in_flight = (max(1, round(factor * size)) for size in (load.payments, load.in_flight))
    return replace(load, payments=payments, in_flight=in_flight)
