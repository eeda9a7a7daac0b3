"""Runs the benchmarks: `./scripts/bench` runs the default one, `./scripts/bench NAME` runs another,
and `./scripts/bench --list` lists them.

A benchmark is a function from its command-line arguments to an exit status. Each has its own module
and an entry in `BENCHES`. It starts real processes and prints one table. `--json FILE` writes the
same results as JSON.
"""

import sys
from collections.abc import Callable

from benches import (
    amlsim,
    block_budget,
    books,
    cache,
    controls,
    disk,
    end_to_end,
    endurance,
    export,
    feeds,
    finality,
    fraud,
    growth,
    ids,
    iso,
    iso20022,
    join,
    liquidity,
    monitoring,
    netting,
    payment_kinds,
    queues,
    replay,
    requests,
    screened,
    screening,
    sdk,
    settlement,
    shards,
    signers,
    web3,
)

BENCHES: dict[str, tuple[str, Callable[[list[str]], int]]] = {
    "settling": (
        "throughput, time to finality, and the effect of a leader crash or overload",
        settlement.main,
    ),
    "growth": (
        "throughput, memory, disk and restart time with 10,000 to 1,000,000 accounts",
        growth.main,
    ),
    "join": ("load on the validators while a new node downloads a snapshot", join.main),
    "books": (
        "the books service's load on the nodes, its lag and its response times",
        books.main,
    ),
    "cache": (
        "the effect of the books service's cache, and of one bank's heavy use on others",
        cache.main,
    ),
    "kinds": (
        "a validator's cost per payment by kind and protocol level, compared in one process",
        payment_kinds.main,
    ),
    "controls": (
        "what limit rows and open authorizations add to a payment's cost, compared in one process",
        controls.main,
    ),
    "budget": (
        "the most expensive block of each transaction type, compared with a block of transfers",
        block_budget.main,
    ),
    "queues": (
        "what empty and full queues add to other payments' cost, compared in one process",
        queues.main,
    ),
    "netting": (
        "the value that netting settles, as a share of an integer program's optimum",
        netting.main,
    ),
    "liquidity": (
        "value settled, liquidity used and delay in a generated day, with and without netting",
        liquidity.main,
    ),
    "requests": (
        "time to pay a payment request, compared with a plain payment",
        requests.main,
    ),
    "sdk": ("throughput of concurrent pay() calls, compared with submit_many", sdk.main),
    "finality": (
        "simulated time to finality, by number of validators and round-trip time",
        finality.main,
    ),
    "ids": ("extra cost of a payment with an idempotency key", ids.main),
    "iso": (
        "ISO 20022 throughput from input file to last response, and the gateway's memory",
        iso.main,
    ),
    "end-to-end": (
        "single ISO 20022 payments between two banks, with limits and screening",
        end_to_end.main,
    ),
    "screened": ("throughput of concurrent payers, with and without screening", screened.main),
    "signers": ("cost of keys in SoftHSM, compared with keys in files", signers.main),
    "iso20022": (
        "time and memory to validate a file of payment orders, by file size",
        iso20022.main,
    ),
    "fraud": ("fraud scoring latency, and the fraud service's effect on the network", fraud.main),
    "screening": ("time to screen a name against sanctions lists, and accuracy", screening.main),
    "monitoring": (
        "what the starter monitoring rules flag in the reference month",
        monitoring.main,
    ),
    "web3": (
        "JSON-RPC throughput of the web3 server while payments settle",
        web3.main,
    ),
    "amlsim": (
        (
            "precision and recall of fraud models on IBM's AMLSim sample, with and without its "
            "data leak"
        ),
        amlsim.main,
    ),
    "disk": ("disk use per block and per payment, on a node and in the books service", disk.main),
    "endurance": (
        "disk and memory use of pruning validators under sustained full load",
        endurance.main,
    ),
    "export": ("Parquet export and verification: rate, memory and size", export.main),
    "shards": ("rows and bytes that a books shard writes, compared with full books", shards.main),
    "feeds": (
        "what 20 banks' feeds cost the validators, and their books' lag and size",
        feeds.main,
    ),
    "replay": ("parallel re-execution, compared with ledger verify", replay.main),
}
DEFAULT_BENCH = "settling"


def main(words: list[str]) -> int:
    if words[:1] == ["--list"]:
        for name, (description, _) in BENCHES.items():
            print(f"{name:12} {description}")
        return 0
    has_name = bool(words) and words[0] in BENCHES
    _, run = BENCHES[words[0] if has_name else DEFAULT_BENCH]
    return run(words[has_name:])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
