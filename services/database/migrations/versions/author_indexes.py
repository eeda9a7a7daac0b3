"""Find payee entries and fraud dispositions by their author."""

from tallystick.services.database.online_migration import create_index_online

revision = "author_indexes"
down_revision = ("people_jobs", "hit_volume")


def upgrade() -> None:
    for table in ("payees", "fraud_verdicts", "fraud_verdict_history"):
        create_index_online(f"{table}_author", table, ["author"])
    create_index_online("payees_ended_by", "payees", ["ended_by"], where="ended_by IS NOT NULL")
