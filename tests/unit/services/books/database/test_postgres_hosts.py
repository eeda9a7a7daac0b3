"""If a URL lists several PostgreSQL servers, the books service selects the one with the required
role.
"""

import asyncio

import pytest
from sqlalchemy import Connection, text

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database import open_database
from tallystick.services.db.postgres_hosts import split_by_host
from tests.books.postgres import Server


def one(connection: Connection) -> object:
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
        ("postgresql://u@/books?host=/run/postgresql", ["postgresql://u@/books?host=/run/postgresql"]),
    ],
)  # fmt: skip
def test_every_host_of_a_url_has_a_url_of_its_own(url: str, each: list[str]) -> None:
    assert split_by_host(url) == each


async def test_a_server_is_found_behind_others_that_are_down(server: Server) -> None:
    url = server.new_database().replace("host=", f"host={server.folder}/down,{server.folder}/too,")
    for wanted in ("", "&target_session_attrs=read-write", "&target_session_attrs=prefer-standby"):
        database = open_database(url + wanted, replica=url + wanted)
        assert await asyncio.gather(*(database.read(one) for _ in range(8))) == [1] * 8
        assert await database.write(one) == 1
        await database.close()


async def test_while_no_server_is_what_is_wanted_the_books_wait_for_one(server: Server) -> None:
    url = server.new_database().replace("host=", f"host={server.folder}/down,")
    database = open_database(url + "&target_session_attrs=standby")
    with pytest.raises(OperationalError, match="will resume automatically"):
        await database.write(one)
    await database.close()


async def test_what_a_person_must_mend_is_said_although_other_servers_are_down(
    server: Server,
) -> None:
    url = server.new_database().replace("/books_", "/nobodys_")
    database = open_database(url.replace("host=", f"host={server.folder}/down,"))
    with pytest.raises(OperationalError, match="create it first"):
        await database.read(one)
    await database.close()


async def test_a_kind_of_server_that_there_is_not_is_refused(server: Server) -> None:
    database = open_database(server.new_database() + "&target_session_attrs=master")
    with pytest.raises(OperationalError, match="not one of any, read-write, primary"):
        await database.read(one)
    await database.close()
