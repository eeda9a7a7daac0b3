"""If a URL lists several PostgreSQL servers, the books service selects the one with the required
role.
"""

import asyncio

import pytest
from sqlalchemy import Connection, text

from tallystick.common.errors import OperationalError
from tallystick.services.sql import postgres_hosts
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.postgres_hosts import split_by_host
from tests.books.postgres import Server


def select_one(connection: Connection) -> object:
    return connection.execute(text("select 1")).scalar()


@pytest.mark.parametrize(
    ("url", "each"),
    [
        ("postgresql://u@h:1/books?sslmode=require", ["postgresql://u@h:1/books?sslmode=require"]),
        (
            "postgresql://u:p%40@h1:1,[::1]:2,h3/books?passfile=/a%20b",
            [
                "postgresql://u:p%40@h1:1/books?passfile=/a%20b",
                "postgresql://u:p%40@[::1]:2/books?passfile=/a%20b",
                "postgresql://u:p%40@h3/books?passfile=/a%20b",
            ],
        ),
        (
            "postgresql:///books?host=h1,h2&port=1,2",
            ["postgresql:///books?host=h1&port=1", "postgresql:///books?host=h2&port=2"],
        ),
        (
            "postgresql:///books?host=h1,h2&port=5",
            ["postgresql:///books?host=h1&port=5", "postgresql:///books?host=h2&port=5"],
        ),
        (
            "postgresql:///books?host=h1,h2",
            ["postgresql:///books?host=h1", "postgresql:///books?host=h2"],
        ),
        (
            "postgresql://u@/books?host=/run/postgresql",
            ["postgresql://u@/books?host=/run/postgresql"],
        ),
    ],
)
def test_multi_host_url_is_split_per_host(url: str, each: list[str]) -> None:
    assert split_by_host(url) == each


async def test_reachable_host_is_found_after_down_hosts(server: Server) -> None:
    url = server.create_database().replace(
        "host=", f"host={server.folder}/down,{server.folder}/too,"
    )
    for option in ("", "&target_session_attrs=read-write", "&target_session_attrs=prefer-standby"):
        database = open_database(url + option, replica=url + option)
        assert await asyncio.gather(*(database.read(select_one) for _ in range(8))) == [1] * 8
        assert await database.write(select_one) == 1
        await database.close()


async def test_no_matching_host_gives_retryable_error(server: Server) -> None:
    url = server.create_database().replace("host=", f"host={server.folder}/down,")
    database = open_database(url + "&target_session_attrs=standby")
    with pytest.raises(OperationalError, match="cannot be reached"):
        await database.write(select_one)
    await database.close()


async def test_permanent_error_takes_precedence_over_unreachable_hosts(
    server: Server,
) -> None:
    url = server.create_database().replace("/books_", "/nobodys_")
    database = open_database(url.replace("host=", f"host={server.folder}/down,"))
    with pytest.raises(OperationalError, match="create it first"):
        await database.read(select_one)
    await database.close()


async def test_unknown_target_session_attrs_is_refused(server: Server) -> None:
    database = open_database(server.create_database() + "&target_session_attrs=master")
    with pytest.raises(OperationalError, match="not one of any, read-write, primary"):
        await database.read(select_one)
    await database.close()


async def test_promoted_standby_is_found_while_the_former_primary_hangs(monkeypatch) -> None:
    roles, is_thawed = iter(("standby", "standby", "primary")), asyncio.Event()

    async def connect_to_host(url, *_):
        if "frozen" in url:
            await is_thawed.wait()
        elif next(roles) == "primary":
            return 0, url
        raise ConnectionError

    monkeypatch.setattr(postgres_hosts, "_connect_to_host", connect_to_host)
    monkeypatch.setattr(postgres_hosts, "HOST_RETRY_S", 0.01)
    connection = await postgres_hosts.connect("postgresql://frozen,other/books", "read-write", {})
    assert connection == "postgresql://other/books"
    is_thawed.set()


@pytest.mark.parametrize(("target", "is_replica"), [("standby", True), ("read-write", False)])
async def test_role_is_found_without_a_wal_receiver_as_on_aurora(server, target, is_replica):
    url = server.create_database()
    server.sql(
        "create function refuse() returns setof int language plpgsql as "
        "'begin raise feature_not_supported; end';"
        "create view public.pg_stat_wal_receiver as select * from refuse();"
        f"create function public.pg_is_in_recovery() returns bool return {is_replica}",
        f"books_{server.database_count}",
    )
    settings = {"search_path": "public,pg_catalog"}
    connection = await postgres_hosts.connect(f"{url}&target_session_attrs={target}", "", settings)
    assert await connection.fetchval("select pg_is_in_recovery()") == is_replica
    await connection.close()
