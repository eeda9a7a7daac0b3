"""A real nginx serves exported tiles with the supplied configuration, and a third party audits
them.
"""

import http.client
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from localnet.network import ScriptError
from servers.nginx import prepare, serve
from servers.server_folder import ServerDirectory
from tallystick.testing import free_base_port
from tests.security.real_node import RealNetwork
from tests.unit.cli.test_checkpoints import network
from tests.unit.cli.test_tiles import audit, export

ROOT = Path(__file__).resolve().parent.parent.parent
__all__ = ["network"]  # fixture: a real node that makes checkpoints
pytestmark = pytest.mark.campaign


@contextmanager
def nginx(folder: Path, below: Path) -> Iterator[str]:
    """Run a private nginx on a free port, with its files under `below`, and stop only that process
    on exit.
    """
    kept, port = ServerDirectory(below), free_base_port(1)
    try:
        prepare(kept)
    except ScriptError as error:
        pytest.skip(f"no nginx: {error}")
    server = (ROOT / "docs" / "tiles.nginx.conf").read_text()
    server = server.replace("127.0.0.1:8645", f"127.0.0.1:{port}")
    server = server.replace("/srv/tallystick/tiles", str(folder))
    (below / "server.conf").write_text(server)
    try:
        serve(kept, [below / "server.conf"], port)
        yield f"http://127.0.0.1:{port}"
    finally:
        kept.stop()


def fetched(address: str, path: str) -> tuple[int, str, str]:
    parts = urlsplit(address)
    connection = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=5)
    connection.request("GET", path)
    answer = connection.getresponse()
    answer.read()
    connection.close()
    return (
        answer.status,
        answer.getheader("Content-Type", ""),
        answer.getheader("Cache-Control", ""),
    )


def test_tiles_are_audited_over_a_real_web_server_that_caches_them_for_ever(
    network: RealNetwork, tmp_path: Path
) -> None:
    folder, older = tmp_path / "tiles", tmp_path / "older.note"
    assert export(network, folder)[0] == 0
    older.write_bytes((folder / "checkpoint").read_bytes())
    with nginx(folder, tmp_path / "nginx") as address:
        code, said = audit(network, address, "--height", 2, "--since", older)
        assert (code, "VERIFIED" in said) == (0, True), said
        partial = next((folder / "tile" / "0" / "000.p").iterdir()).name
        status, kind, caching = fetched(address, f"/tile/0/000.p/{partial}")
        assert (status, kind) == (200, "application/octet-stream")
        assert "immutable" in caching
        status, kind, caching = fetched(address, "/checkpoint")
        assert (status, kind, caching) == (200, "text/plain; charset=utf-8", "no-cache")
        assert fetched(address, "/tile/9/000")[0] == fetched(address, "/etc/passwd")[0] == 404
        tile = folder / "tile" / "0" / "000.p" / partial
        tile.write_bytes(tile.read_bytes()[::-1])
        assert audit(network, address, "--height", 2)[0] == 1
