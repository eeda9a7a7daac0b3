"""Reads the ends of Kafka partitions, which show what earlier relays have published."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from aiokafka import AIOKafkaConsumer

from tallystick.services.relay.broker_connection import close_kafka_client

LOOKBACK_RECORDS: Final = 64
"""Number of records initially read to find a partition's last committed one."""
FETCH_WAIT_MS: Final = 50


@asynccontextmanager
async def open_consumer(
    options: Mapping[str, Any], isolation_level: str = "read_committed"
) -> AsyncIterator[Any]:
    """Connect a consumer that belongs to no group."""
    consumer = AIOKafkaConsumer(
        **options,
        isolation_level=isolation_level,
        enable_auto_commit=False,
        auto_offset_reset="earliest",
        fetch_max_wait_ms=FETCH_WAIT_MS,
    )
    try:
        await consumer.start()
        yield consumer
    finally:
        await close_kafka_client(consumer.stop)


async def find_open_partitions(consumer: Any, end_offsets: Mapping[Any, int]) -> list[Any]:
    """Return the partitions that have an open transaction before their end offset."""
    stable_offsets = await consumer.end_offsets(list(end_offsets))
    return [partition for partition, end in end_offsets.items() if stable_offsets[partition] < end]


async def read_last_records(consumer: Any, partitions: Sequence[Any]) -> dict[Any, Any]:
    """Return the last committed record of each partition that has one. Many aborted records may
    follow it.
    """
    starts = await consumer.beginning_offsets(partitions)
    ends = await consumer.end_offsets(partitions)
    consumer.assign(partitions)
    last_records: dict[Any, Any] = {}
    lookback = LOOKBACK_RECORDS
    while partitions:
        for partition in partitions:
            consumer.seek(partition, max(starts[partition], ends[partition] - lookback))
        for partition in partitions:
            while await consumer.position(partition) < ends[partition]:
                batches = await consumer.getmany(timeout_ms=FETCH_WAIT_MS)
                last_records |= {source: records[-1] for source, records in batches.items()}
        partitions = [
            partition
            for partition in partitions
            if partition not in last_records and ends[partition] - lookback > starts[partition]
        ]
        lookback *= 16
    return last_records
