"""A real nginx serves exported tiles with the supplied configuration, and a third party audits
them.
"""

import http.client
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from localnet.errors import ScriptError
from localnet.waiting import TIMEOUT_S
from servers.nginx import prepare, start_or_reload
from servers.server_folder import ServerDirectory
from tallystick.testing import free_base_port
from tests.security.real_node import RealNetwork
from tests.unit.cli.checkpoint_network import network
from tests.unit.cli.tile_commands import run_audit, run_export

ROOT = Path(__file__).resolve().parents[3]
__all__ = ["network"]  # fixture: a real node that makes checkpoints


@contextmanager
def run_nginx(folder: Path, server_folder: Path) -> Iterator[str]:
    """Run a private nginx on a free port, with its files under `server_folder`, and stop only that
    process on exit.
    """
    server_directory, port = ServerDirectory(server_folder), free_base_port(1)
    try:
        prepare(server_directory)
    except ScriptError as error:
        pytest.skip(f"no nginx: {error}")
    config = (ROOT / "examples" / "tiles.nginx.conf").read_text()
    config = config.replace("127.0.0.1:8645", f"127.0.0.1:{port}")
    config = config.replace("/srv/tallystick/tiles", str(folder))
    (server_folder / "server.conf").write_text(config)
    try:
        start_or_reload(server_directory, [server_folder / "server.conf"], port)
        yield f"http://127.0.0.1:{port}"
    finally:
        server_directory.stop()


def fetch_status_and_headers(address: str, path: str) -> tuple[int, str, str]:
    parts = urlsplit(address)
    connection = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=TIMEOUT_S)
    connection.request("GET", path)
    response = connection.getresponse()
    response.read()
    connection.close()
    return (
        response.status,
        response.getheader("Content-Type", ""),
        response.getheader("Cache-Control", ""),
    )


def test_nginx_serves_auditable_tiles_with_cache_headers(
    network: RealNetwork, tmp_path: Path
) -> None:
    folder, older_note = tmp_path / "tiles", tmp_path / "older.note"
    assert run_export(network, folder)[0] == 0
    older_note.write_bytes((folder / "checkpoint").read_bytes())
    with run_nginx(folder, tmp_path / "nginx") as address:
        exit_code, output = run_audit(network, address, "--height", 2, "--since", older_note)
        assert (exit_code, "VERIFIED" in output) == (0, True), output
        partial_tile = next((folder / "tile" / "0" / "000.p").iterdir()).name
        status, content_type, cache_control = fetch_status_and_headers(
            address, f"/tile/0/000.p/{partial_tile}"
        )
        assert (status, content_type) == (200, "application/octet-stream")
        assert "immutable" in cache_control
        status, content_type, cache_control = fetch_status_and_headers(address, "/checkpoint")
        assert (status, content_type, cache_control) == (
            200,
            "text/plain; charset=utf-8",
            "no-cache",
        )
        assert (
            fetch_status_and_headers(address, "/tile/9/000")[0]
            == fetch_status_and_headers(address, "/etc/passwd")[0]
            == 404
        )
        tile = folder / "tile" / "0" / "000.p" / partial_tile
        tile.write_bytes(tile.read_bytes()[::-1])
        assert run_audit(network, address, "--height", 2)[0] == 1
