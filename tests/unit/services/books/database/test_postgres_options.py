"""Each psql option in a PostgreSQL URL is applied, has no effect, or is reported at startup."""

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from shutil import which

import pytest
from asyncpg.exceptions import DuplicatePreparedStatementError, InvalidSQLStatementNameError
from sqlalchemy import Connection, select, text

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.database import open_database
from tallystick.services.books.store import payment_references
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.books.store.tables import WEBHOOKS
from tallystick.services.db.errors import POOLED, postgres_error_message
from tallystick.services.db.postgres_options import CONNECT_S, options_of
from tallystick.services.personal_data.vault import Vault
from tallystick.testing import free_base_port
from tests.books.postgres import Server

URL = "postgresql://u:p%3F@h1,h2/books"


def one(connection: Connection) -> object:
    return connection.execute(text("select current_setting('application_name')")).scalar()


def test_what_asks_for_nothing_else_is_left_out_and_the_rest_stays() -> None:
    usual = (
        "gssencmode=disable&channel_binding=prefer&client_encoding=UTF8&load_balance_hosts=random"
    )
    assert options_of(URL) == options_of(f"{URL}?{usual}")
    kept = "?sslmode=verify-full&passfile=/a%20b&search_path=books"
    assert options_of(f"{URL}{kept}&{usual}").url == f"{URL}{kept}"


def test_times_count_as_psql_reads_them() -> None:
    assert options_of(f"{URL}?connect_timeout=5").connect_s == 5
    assert options_of(f"{URL}?connect_timeout=1").connect_s == 2
    assert options_of(f"{URL}?connect_timeout=0").connect_s == CONNECT_S
    said = options_of(f"{URL}?keepalives_idle=30&tcp_user_timeout=0").socket
    assert said[socket.TCP_KEEPIDLE] == 30
    assert socket.TCP_USER_TIMEOUT not in said
    assert set(options_of(f"{URL}?keepalives=0").socket) == {socket.TCP_USER_TIMEOUT}


@pytest.mark.parametrize(
    "option",
    ["channel_binding=require", "gssencmode=require", "require_auth=scram-sha-256", "hostaddr=::1", "connect_timeout=soon"],
)  # fmt: skip
def test_what_cannot_be_followed_is_named_at_the_start(option: str) -> None:
    with pytest.raises(OperationalError, match=option):
        open_database(f"{URL}?{option}")


async def test_the_server_s_own_settings_pass_and_an_unknown_one_is_named(server: Server) -> None:
    url = server.new_database()
    database = open_database(f"{url}&application_name=night%20run&connect_timeout=9")
    assert await database.read(one) == "night run"
    await database.close()
    database = open_database(f"{url}&conect_timeout=9")
    with pytest.raises(OperationalError, match="conect_timeout"):
        await database.read(one)
    await database.close()


async def test_a_text_that_postgresql_cannot_hold_is_refused_and_not_an_error_of_ours(
    server: Server,
) -> None:
    database = open_database(server.new_database())
    await database.write(migrate)
    wanted = select(WEBHOOKS.c.number).where(WEBHOOKS.c.url == "a\0b")
    with pytest.raises(Refused, match="NUL"):
        await database.read(lambda connection: connection.execute(wanted).all())
    await database.close()


@contextmanager
def pgbouncer(server: Server, settings: str) -> Iterator[int]:
    """Start PgBouncer and yield its port once it responds."""
    port = free_base_port(1)
    file = server.folder / f"pgbouncer-{port}.ini"
    file.write_text(
        f"[databases]\n* = host={server.folder} user=postgres\n[pgbouncer]\nlisten_addr=127.0.0.1\n"
        f"listen_port={port}\nunix_socket_dir=\nauth_type=any\n{settings}"
    )
    with subprocess.Popen(
        ["pgbouncer", "-q", file], stderr=subprocess.DEVNULL, **server._as
    ) as run:
        try:
            while True:
                try:
                    socket.create_connection(("127.0.0.1", port)).close()
                    break
                except ConnectionRefusedError:
                    assert run.poll() is None
                    time.sleep(0.02)
            yield port
        finally:
            run.terminate()


NEEDS_PGBOUNCER = pytest.mark.skipif(which("pgbouncer") is None, reason="no PgBouncer here: apt-get install pgbouncer")  # fmt: skip
IGNORED = "ignore_startup_parameters=idle_in_transaction_session_timeout,synchronous_commit\n"


@NEEDS_PGBOUNCER
async def test_behind_pgbouncer_the_books_say_what_is_wrong(server: Server) -> None:
    name = server.new_database().split("/")[3].split("?")[0]
    with pgbouncer(server, "pool_mode=transaction\n") as port:
        database = open_database(f"postgresql://postgres@127.0.0.1:{port}/{name}")
        with pytest.raises(OperationalError, match="PgBouncer"):
            await database.read(one)
        await database.close()


def test_a_statement_that_another_connection_has_points_to_pgbouncer_too() -> None:
    """These errors occur if PgBouncer is configured to ignore our settings and still shares
    connections.
    """
    assert postgres_error_message(InvalidSQLStatementNameError("")) == POOLED
    assert postgres_error_message(DuplicatePreparedStatementError("")) == POOLED


@NEEDS_PGBOUNCER
async def test_with_a_connection_for_each_session_pgbouncer_does_no_harm(
    server: Server, vault: Vault
) -> None:
    name = server.new_database().split("/")[3].split("?")[0]
    with pgbouncer(server, f"pool_mode=session\n{IGNORED}") as port:
        database = open_database(f"postgresql://postgres@127.0.0.1:{port}/{name}")
        await database.write(migrate)
        for number in range(20):
            await database.keep(
                payment_references.store_references,
                vault,
                [((bytes(20), bytes(32)), f"no. {number}")],
                1,
            )
        assert await database.read(payment_references.named, vault, "no. 19") == [
            (bytes(20), bytes(32))
        ]
        await database.close()
