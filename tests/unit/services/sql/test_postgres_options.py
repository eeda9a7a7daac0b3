"""Each psql option in a PostgreSQL URL is applied, has no effect, or is reported at startup."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from shutil import which

import pytest
from asyncpg.exceptions import (
    DuplicatePreparedStatementError,
    InternalClientError,
    InvalidSQLStatementNameError,
)
from sqlalchemy import Connection, select, text
from sqlalchemy.exc import InternalError

from localnet.waiting import wait_until
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.migration_runner import migrate
from tallystick.services.database.store import payment_references
from tallystick.services.database.tables.user_data import WEBHOOKS
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.errors import PGBOUNCER_MESSAGE, UNREACHABLE, postgres_error_message
from tallystick.services.sql.postgres_options import CONNECT_S, parse_url_options
from tallystick.testing import free_base_port
from tests.books.postgres import Server

URL = "postgresql://u:p%3F@h1,h2/books"


def read_application_name(connection: Connection) -> object:
    return connection.execute(text("select current_setting('application_name')")).scalar()


def test_no_op_options_are_dropped_and_others_kept() -> None:
    no_op_options = (
        "gssencmode=disable&channel_binding=prefer&client_encoding=UTF8&load_balance_hosts=random"
    )
    assert parse_url_options(URL) == parse_url_options(f"{URL}?{no_op_options}")
    other_options = "?sslmode=verify-full&passfile=/a%20b&search_path=books"
    assert parse_url_options(f"{URL}{other_options}&{no_op_options}").url == f"{URL}{other_options}"


def test_timeouts_follow_psql_semantics() -> None:
    assert parse_url_options(f"{URL}?connect_timeout=5").connect_s == 5
    assert parse_url_options(f"{URL}?connect_timeout=1").connect_s == 2
    assert parse_url_options(f"{URL}?connect_timeout=0").connect_s == CONNECT_S
    socket_options = parse_url_options(f"{URL}?keepalives_idle=30&tcp_user_timeout=0").socket
    assert socket_options[socket.TCP_KEEPIDLE] == 30
    assert socket.TCP_USER_TIMEOUT not in socket_options
    assert set(parse_url_options(f"{URL}?keepalives=0").socket) == {socket.TCP_USER_TIMEOUT}


@pytest.mark.parametrize(
    "option",
    [
        "channel_binding=require",
        "gssencmode=require",
        "require_auth=scram-sha-256",
        "hostaddr=::1",
        "connect_timeout=soon",
    ],
)
def test_unsupported_option_is_refused_at_startup(option: str) -> None:
    with pytest.raises(OperationalError, match=option):
        open_database(f"{URL}?{option}")


async def test_server_settings_are_passed_through_and_unknown_one_is_reported(
    server: Server,
) -> None:
    url = server.create_database()
    database = open_database(f"{url}&application_name=night%20run&connect_timeout=9")
    assert await database.read(read_application_name) == "night run"
    await database.close()
    database = open_database(f"{url}&conect_timeout=9")
    with pytest.raises(OperationalError, match="conect_timeout"):
        await database.read(read_application_name)
    await database.close()


async def test_text_with_nul_is_refused(
    server: Server,
) -> None:
    database = open_database(server.create_database())
    await database.write(migrate)
    query = select(WEBHOOKS.c.number).where(WEBHOOKS.c.url == "a\0b")
    with pytest.raises(Refused, match="NUL"):
        await database.read(lambda connection: connection.execute(query).all())
    await database.close()


@contextmanager
def run_pgbouncer(server: Server, settings: str) -> Iterator[int]:
    """Start PgBouncer and yield its port once it responds."""
    port = free_base_port(1)
    config_path = server.folder / f"pgbouncer-{port}.ini"
    config_path.write_text(
        f"[databases]\n* = host={server.folder} user=postgres\n[pgbouncer]\nlisten_addr=127.0.0.1\n"
        f"listen_port={port}\nunix_socket_dir=\nauth_type=any\n{settings}"
    )
    with subprocess.Popen(
        ["pgbouncer", "-q", config_path], stderr=subprocess.DEVNULL, **server._user_kwargs
    ) as process:
        try:

            def connect():
                assert process.poll() is None
                return socket.create_connection(("127.0.0.1", port))

            wait_until(connect, ignoring=ConnectionRefusedError).close()
            yield port
        finally:
            process.terminate()


NEEDS_PGBOUNCER = pytest.mark.skipif(
    which("pgbouncer") is None, reason="no PgBouncer here: apt-get install pgbouncer"
)
IGNORE_STARTUP_PARAMETERS = (
    "ignore_startup_parameters=idle_in_transaction_session_timeout,synchronous_commit\n"
)


@NEEDS_PGBOUNCER
@pytest.mark.parametrize("settings", [IGNORE_STARTUP_PARAMETERS, ""], ids=["lenient", "default"])
async def test_pgbouncer_transaction_pooling_gives_clear_error(server: Server, settings) -> None:
    name = server.create_database().split("/")[3].split("?")[0]
    with run_pgbouncer(server, f"pool_mode=transaction\n{settings}") as port:
        database = open_database(f"postgresql://postgres@127.0.0.1:{port}/{name}")
        with pytest.raises(OperationalError, match="PgBouncer"):
            await database.read(read_application_name)
        await database.close()


@pytest.mark.parametrize(("state", "message"), [(2, UNREACHABLE), (11, None)])
def test_connection_that_the_server_has_just_ended_is_an_outage(state, message) -> None:
    """In state 2, asyncpg has read the server's last error, but not the end of the stream."""
    error = InternalClientError(
        f"cannot switch to state 12; another operation ({state}) is in progress"
    )
    assert postgres_error_message(error) == message
    assert postgres_error_message(InternalError(None, None, error)) == message


def test_prepared_statement_errors_mention_pgbouncer() -> None:
    """These errors occur if PgBouncer is configured to ignore our settings and still shares
    connections.
    """
    assert postgres_error_message(InvalidSQLStatementNameError("")) == PGBOUNCER_MESSAGE
    assert postgres_error_message(DuplicatePreparedStatementError("")) == PGBOUNCER_MESSAGE


@NEEDS_PGBOUNCER
async def test_pgbouncer_session_pooling_works(server: Server, vault: Vault) -> None:
    name = server.create_database().split("/")[3].split("?")[0]
    with run_pgbouncer(server, f"pool_mode=session\n{IGNORE_STARTUP_PARAMETERS}") as port:
        database = open_database(f"postgresql://postgres@127.0.0.1:{port}/{name}")
        await database.write(migrate)
        for number in range(20):
            await database.write_durably(
                payment_references.store_references,
                vault,
                [((bytes(20), bytes(32)), f"no. {number}")],
                1,
            )
        assert await database.read(
            payment_references.find_payments_by_reference, vault, "no. 19"
        ) == [(bytes(20), bytes(32))]
        await database.close()
