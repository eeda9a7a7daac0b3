"""Find payee entries and fraud dispositions by their author."""

from tallystick.services.database.migrations.indexes import create_index

revision = "author_indexes"
down_revision = ("people_jobs", "hit_volume")


def upgrade() -> None:
    for table in ("payees", "fraud_verdicts", "fraud_verdict_history"):
        create_index(f"{table}_author", table, ["author"])
    create_index("payees_ended_by", "payees", ["ended_by"], where="ended_by IS NOT NULL")
