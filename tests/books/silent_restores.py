"""Takes a `ReceivingBank` back in time, as the database's own tools would."""

from sqlalchemy import delete, insert, select

from tallystick.services.compliance.restores.witness import RestoreWitness
from tallystick.services.compliance.screening.lists import read_current_digest
from tallystick.services.database.tables.user_data import STORE_METADATA
from tallystick.services.personal_data.tables import STORE
from tests.books.ledgers import ALDER


def back_up(gateway):
    """Return a function that puts the bank's own records back, without telling any service."""
    tables = {**STORE.tables, **STORE_METADATA.tables}.values()

    def read_rows(connection):
        return [connection.execute(select(table)).mappings().all() for table in tables]

    def write_rows(connection):
        for table, rows in zip(tables, backup, strict=True):
            connection.execute(delete(table))
            if rows:
                connection.execute(insert(table), rows)

    backup = gateway.run(gateway.database.read(read_rows))
    return lambda: gateway.run(gateway.database.write(write_rows))


def start_witness(gateway, name="fraud", database=None):
    witness = RestoreWitness(
        database or gateway.database, gateway.vault, gateway.folder / name, True
    )
    gateway.run(witness.start())
    return witness


def has_current_lists(gateway, database=None):
    return gateway.run((database or gateway.database).read(read_current_digest, ALDER)) is not None
