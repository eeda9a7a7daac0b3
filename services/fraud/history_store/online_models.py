"""Stores each bank's online model as a checkpoint and the samples that it has learned since.

A checkpoint is too large to be written for every bank each second.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
from sqlalchemy import Connection, select, text

from tallystick.services.database.tables.fraud import ONLINE_MODELS
from tallystick.services.fraud.models.half_space_trees import OnlineTrees, Sample
from tallystick.services.sql.connections import Database

_UPSERT: Final = text(
    "INSERT INTO fraud_online_models (history, bank, trees, samples) "
    "VALUES (:history, :bank, :trees, :samples) ON CONFLICT (history, bank) DO UPDATE "
    "SET trees = coalesce(excluded.trees, fraud_online_models.trees), samples = excluded.samples"
)


class ModelRow(NamedTuple):
    """A row of `ONLINE_MODELS`. Writing one without `trees` keeps the stored checkpoint."""

    bank: int
    trees: bytes | None
    samples: bytes = msgspec.msgpack.encode([])


async def load_models(database: Database, history: int) -> dict[int, OnlineTrees]:
    """Return the online models of a history, by bank."""
    query = select(ONLINE_MODELS).filter_by(history=history)
    models = {}
    for row in await database.read(lambda connection: connection.execute(query).all()):
        model = OnlineTrees() if row.trees is None else OnlineTrees.from_bytes(row.trees)
        for sample in msgspec.msgpack.decode(row.samples, type=list[Sample]):
            model.learn_sample(sample)
        models[row.bank] = model
        await asyncio.sleep(0)  # The lease is renewed meanwhile.
    return models


def encode_changed_models(models: Mapping[int, OnlineTrees]) -> list[ModelRow]:
    """Return the rows of the models that have learned since `OnlineTrees.mark_saved`."""
    return [
        ModelRow(bank, model.dump())
        if model.is_journal_full
        else ModelRow(bank, None, msgspec.msgpack.encode(model.journal))
        for bank, model in models.items()
        if not model.is_saved
    ]


def write_models(connection: Connection, history: int, rows: Sequence[ModelRow]) -> None:
    """Add or update online models of a history."""
    if rows:
        connection.execute(_UPSERT, [{"history": history, **row._asdict()} for row in rows])
