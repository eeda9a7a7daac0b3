"""Runs the benchmarks: `./scripts/bench` runs the default one, `./scripts/bench NAME` runs another,
and `./scripts/bench --list` lists them.

A benchmark is a function from its command-line arguments to an exit status, with an entry in
`BENCHES`. Benchmarks that differ only in their workload share a module.
"""

import pkgutil
import sys

BENCHES = {
    "settling": ("settlement:main", "throughput, finality, a leader crash and overload"),
    "growth": ("growth:main", "throughput, memory, disk and restart time by number of accounts"),
    "ledger-age": ("ledger_age.main:main", "memory and CPU time of every job on an old ledger"),
    "bank-age": ("bank_age.main:main", "a bank with many customers, payments and hits"),
    "join": ("join:main", "load on the validators while a new node downloads a snapshot"),
    "books": ("books:main", "the books service's load on the nodes, its lag and response times"),
    "cache": ("cache:main", "the books service's cache, and one bank's heavy use of it"),
    "kinds": ("payment_kinds:main", "a validator's cost per payment by kind and protocol level"),
    "controls": ("ledger_cost:run_controls", "what limits and authorizations add to a payment"),
    "pooled": ("pooled_account:main", "what many blocks and holds on a settlement account cost"),
    "budget": ("block_budget:main", "the most expensive block of each transaction type"),
    "queues": ("ledger_cost:run_queues", "what empty and full queues add to other payments"),
    "netting": ("netting:main", "the value that netting settles, as a share of the optimum"),
    "liquidity": ("liquidity:main", "liquidity use and delay in a day, with and without netting"),
    "requests": ("wallet_calls:run_requests", "paying a request, compared with a plain payment"),
    "sdk": ("wallet_calls:run_sdk", "concurrent pay() calls, compared with submit_many"),
    "finality": ("finality:main", "simulated finality by number of validators and round-trip time"),
    "ids": ("wallet_calls:run_ids", "extra cost of a payment with an idempotency key"),
    "id-history": ("id_history:main", "disk, lookup and payment cost with millions of stored ids"),
    "iso": ("iso:main", "an ISO 20022 gateway's throughput and memory"),
    "end-to-end": ("end_to_end:main", "single, screened ISO 20022 payments between two banks"),
    "many-banks": ("many_banks.main:main", "one bank with thirty counterparties, and its scaling"),
    "failover": ("failover:main", "the pause that a hub sees when a service instance is lost"),
    "screened": ("screened:main", "throughput of concurrent payers, with and without screening"),
    "signers": ("signers:main", "cost of keys in SoftHSM, compared with keys in files"),
    "iso20022": ("iso20022:main", "time and memory to validate a file of payment orders"),
    "fraud": ("fraud:main", "fraud scoring latency, and the service's effect on the network"),
    "screening": ("screening:main", "time to screen a name against sanctions lists, and accuracy"),
    "monitoring": ("monitoring:main", "what the starter rules flag in the reference month"),
    "web3": ("web3:main", "JSON-RPC throughput of the web3 server while payments settle"),
    "amlsim": ("amlsim:main", "precision and recall of fraud models on IBM's AMLSim sample"),
    "disk": ("disk:main", "disk use per block and per payment, on a node and in the books"),
    "endurance": ("endurance:main", "disk and memory use of pruning validators under full load"),
    "export": ("export:main", "Parquet export and verification: rate, memory and size"),
    "shards": ("shards:main", "rows and bytes that a books shard writes, against full books"),
    "feeds": ("feeds:main", "what 20 banks' feeds cost the validators; their books' lag and size"),
    "replay": ("replay:main", "parallel re-execution, compared with ledger verify"),
}
"""Each benchmark's function in the package `benches`, and its description."""
DEFAULT_BENCH = "settling"


def main(words: list[str]) -> int:
    if words[:1] == ["--list"]:
        for name, (_, description) in BENCHES.items():
            print(f"{name:12} {description}")
        return 0
    has_name = bool(words) and words[0] in BENCHES
    function, _ = BENCHES[words[0] if has_name else DEFAULT_BENCH]
    return int(pkgutil.resolve_name(f"benches.{function}")(words[has_name:]))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
