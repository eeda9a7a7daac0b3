"""`./scripts/services postgres` starts a primary and a replica that follows it."""

from collections.abc import Callable

import pytest

from localnet.network import wait_until
from servers import postgres
from servers.server_folder import ServerDirectory
from tallystick.testing import free_base_port


@pytest.fixture(scope="module")
def running(kept: Callable[[str], ServerDirectory]) -> tuple[postgres.Cluster, postgres.Cluster]:
    """The running primary and replica."""
    folder, port = kept("postgres"), free_base_port(2)
    postgres.start(folder, port)
    return (
        postgres.Cluster(folder, "primary", port),
        postgres.Cluster(folder, "replica", port + 1),
    )


def test_what_the_primary_is_told_the_replica_knows(
    running: tuple[postgres.Cluster, postgres.Cluster],
) -> None:
    primary, replica = running
    primary.sql("create table words (word text); insert into words values ('paid')", "books")
    wait_until(
        lambda: replica.sql("select to_regclass('words')", "books"), "the replica lags", 20.0
    )
    wait_until(lambda: replica.sql("select word from words", "books") == "paid", "no row", 20.0)


def test_a_server_that_was_killed_starts_again_with_its_data(
    running: tuple[postgres.Cluster, postgres.Cluster],
) -> None:
    primary, _ = running
    primary.sql("create table kept (number int); insert into kept values (7)", "books")
    primary.kept.stop()
    assert not primary.kept.running()
    postgres.start(primary.kept)
    assert primary.sql("select number from kept", "books") == "7"
