"""`./scripts/services postgres` starts a primary and a replica that follows it."""

from collections.abc import Callable

import pytest

from localnet.waiting import wait_until
from servers import postgres
from servers.server_folder import ServerDirectory
from tallystick.testing import free_base_port


@pytest.fixture(scope="module")
def clusters(
    make_server_dir: Callable[[str], ServerDirectory],
) -> tuple[postgres.Cluster, postgres.Cluster]:
    """The running primary and replica."""
    folder, port = make_server_dir("postgres"), free_base_port(2)
    postgres.start(folder, port)
    return (
        postgres.Cluster(folder, "primary", port),
        postgres.Cluster(folder, "replica", port + 1),
    )


def test_replica_receives_primary_writes(
    clusters: tuple[postgres.Cluster, postgres.Cluster],
) -> None:
    primary, replica = clusters
    primary.execute_sql(
        "create table words (word text); insert into words values ('paid')", "books"
    )
    wait_until(
        lambda: replica.execute_sql("select to_regclass('words')", "books"), "the replica lags"
    )
    wait_until(lambda: replica.execute_sql("select word from words", "books") == "paid", "no row")


def test_restarted_server_keeps_its_data(
    clusters: tuple[postgres.Cluster, postgres.Cluster],
) -> None:
    primary, _ = clusters
    primary.execute_sql("create table kept (number int); insert into kept values (7)", "books")
    primary.kept.stop()
    assert not primary.kept.is_running()
    postgres.start(primary.kept)
    assert primary.execute_sql("select number from kept", "books") == "7"
