"""Runs the benchmarks: `./scripts/bench` runs the default one, `./scripts/bench NAME` runs another,
and `./scripts/bench --list` lists them.

A benchmark is a function from its command-line arguments to an exit status, with an entry in
`BENCHES`. Benchmarks that differ only in their workload share a module.
"""

import pkgutil
import sys
import time

from localnet.process_usage import read_stolen_s_per_core

BENCHES = {
    "all": ("published:main", "every run on the manual's Benchmarks page, in turn"),
    "settling": ("settlement:main", "throughput, finality, a leader crash and overload"),
    "finality": ("finality:main", "the time to finality with distant validators"),
    "growth": ("growth:main", "throughput, memory, disk and restart time by number of accounts"),
    "ledger-age": ("ledger_age.main:main", "memory and CPU time of every job on an old ledger"),
    "bank-age": ("bank_age.main:main", "a bank with many customers, payments and hits"),
    "sustained": ("bank_age.sustained:main", "an aged bank for an hour, beside a day's operations"),
    "books": ("books:main", "the books service's load on the nodes, its lag and indexing rate"),
    "controls": ("controls:main", "what limit rules add to the cost of a payment"),
    "budget": ("block_budget:main", "the most expensive block of each transaction type"),
    "id-history": ("id_history:main", "disk, lookup and payment cost with millions of stored ids"),
    "end-to-end": ("end_to_end:main", "single, screened ISO 20022 payments between two banks"),
    "many-banks": ("many_banks.main:main", "one bank with thirty counterparties, and its scaling"),
    "failover": ("failover:main", "the pause that a hub sees when a service instance is lost"),
    "footprint": ("footprint:main", "CPU time and memory, compared with the previous release"),
    "interfaces": ("interfaces.main:main", "each feature through each interface, small and large"),
    "disk": ("disk:main", "disk use per block and per payment, on a node and in the books"),
    "storage": ("storage:main", "bytes and WAL per payment in a bank's PostgreSQL database"),
    "export": ("export:main", "Parquet export and verification: rate, memory and size"),
    "replay": ("replay:main", "parallel re-execution, compared with ledger verify"),
}
"""Each benchmark's function in the package `benches`, and its description."""
DEFAULT_BENCH = "settling"
STOLEN_SHARE_MAX = 0.03
"""The share of CPU time that the hypervisor may take (steal time) before a run is unreliable."""


def main(words: list[str]) -> int:
    if words[:1] == ["--list"]:
        for name, (_, description) in BENCHES.items():
            print(f"{name:12} {description}")
        return 0
    has_name = bool(words) and words[0] in BENCHES
    function, _ = BENCHES[words[0] if has_name else DEFAULT_BENCH]
    started_s, stolen_before_s = time.monotonic(), read_stolen_s_per_core()
    exit_code = int(pkgutil.resolve_name(f"benches.{function}")(words[has_name:]))
    stolen_share = (read_stolen_s_per_core() - stolen_before_s) / (time.monotonic() - started_s)
    if stolen_share > STOLEN_SHARE_MAX:
        print(
            f"bench: the hypervisor took {stolen_share:.0%} of the CPU time, so these figures are "
            "too pessimistic. Repeat the run on a quieter host.",
            file=sys.stderr,
        )
    return exit_code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
