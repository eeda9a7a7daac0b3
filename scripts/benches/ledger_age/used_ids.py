"""Compares the cost of a payment on a validator that has millions of used ids, and on a new one.

Each payment comes with three lookups of unused ids, as from a gateway. The two validators are
loaded in turn, across several memtable flushes, and their compactions count in full.
"""

import asyncio
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from secrets import token_bytes
from typing import Final

from rich.table import Table

from benches.id_history import LoadedValidator
from benches.ledger_age.synthetic_network import (
    VALIDATOR,
    build_comparison_table,
    run_validator,
    write_network,
)
from benches.runner import Result, log_progress
from localnet.aged_ledger import add_used_ids
from localnet.bulk_client import submit_until_final
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from localnet.process_usage import read_written_bytes
from tallystick.node.storage.bloom_filter import KEYS_PER_WRITE_MAX

PAYMENTS_MAX: Final = 120_000
BATCH_PAYMENTS: Final = 200
LOOKUPS_PER_PAYMENT: Final = 3
QUIET_S: Final = 3
QUIET_BYTES_MAX: Final = 1_000_000
"""A validator that writes less than this in `QUIET_S` is not compacting."""
FIGURES: Final = (
    ("CPU per payment", "cpu_us", "µs", "≤ 1.2 times"),
    ("written per payment", "written_kb", "kB", "≤ 1.5 times"),
)


async def read_totals_when_quiet(network: LocalNetwork) -> tuple[float, int]:
    """Wait for compactions to end, and return the validator's CPU seconds and written bytes."""
    pid = network.pids[VALIDATOR]
    while True:
        earlier_bytes = read_written_bytes(pid)
        await asyncio.sleep(QUIET_S)
        written_bytes = read_written_bytes(pid)
        if written_bytes - earlier_bytes < QUIET_BYTES_MAX:
            return network.cpu_s(VALIDATOR), written_bytes


async def pay_batch(validator: LoadedValidator) -> None:
    ids = [token_bytes(32) for _ in range(LOOKUPS_PER_PAYMENT * BATCH_PAYMENTS)]
    if await validator.wallet.used_ids.find_candidates(validator.account, ids) != (set(), True):
        raise ScriptError("the validator did not report new ids as unused")
    payments = [validator.payers.payment(VALIDATOR) for _ in range(BATCH_PAYMENTS)]
    await submit_until_final(validator.client, payments)


async def load_filter(validator: LoadedValidator, count: int) -> None:
    """Cause enough writes for the validator to load `count` ids into its filter."""
    for _ in range(count // KEYS_PER_WRITE_MAX + 1):
        await submit_until_final(validator.client, [validator.payers.payment(VALIDATOR)])


async def compare_validators(networks: dict[str, LocalNetwork], count: int) -> Result:
    validators = {name: LoadedValidator(network) for name, network in networks.items()}
    batches = max(1, min(count, PAYMENTS_MAX) // BATCH_PAYMENTS)
    payments = batches * BATCH_PAYMENTS
    async with AsyncExitStack() as stack:
        for validator in validators.values():
            await stack.enter_async_context(validator.wallet)
            await stack.enter_async_context(validator.client)
            await validator.payers.open()
            await pay_batch(validator)
        log_progress("loading the id filter")
        await load_filter(validators["aged"], count)
        await read_totals_when_quiet(networks["aged"])
        before = {name: await read_totals_when_quiet(networks[name]) for name in networks}
        log_progress(f"settling {payments:,} payments on each ledger")
        for _ in range(batches):
            for validator in validators.values():
                await pay_batch(validator)
    result: Result = {"count": count, "payments": payments}
    for name, (earlier_s, earlier_bytes) in before.items():
        cpu_s, written_bytes = await read_totals_when_quiet(networks[name])
        result[name] = {
            "cpu_us": 1e6 * (cpu_s - earlier_s) / payments,
            "written_kb": (written_bytes - earlier_bytes) / payments / 1_000,
        }
    return result


def measure(folder: Path, count: int) -> Result:
    with ExitStack() as stack:
        networks = {}
        for name, id_count in (("aged", count), ("new", 0)):
            log_progress(f"storing {id_count:,} ids")
            with write_network(folder / name) as writer:
                account = writer.factory.root(VALIDATOR)
                add_used_ids(writer.store, account, id_count, writer.ledger.time_ms)
            networks[name] = stack.enter_context(run_validator(folder / name))
        return asyncio.run(compare_validators(networks, count))


def build_table(result: Result) -> Table:
    return build_comparison_table("used ids", FIGURES, result)
