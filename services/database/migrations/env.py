"""Alembic environment script. Runs migrations in the transaction of the connection passed to
`migrate`.
"""

from alembic import context

from tallystick.services.database.migration_runner import VERSION_TABLE
from tallystick.services.database.tables.user_data import STORE_METADATA

context.configure(
    connection=context.config.attributes["connection"],
    target_metadata=STORE_METADATA,
    version_table=VERSION_TABLE,
    transactional_ddl=True,
)
context.run_migrations()
