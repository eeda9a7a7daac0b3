"""Issues bound tokens, and sends requests with a token to a running network."""

import ssl
import urllib.error
import urllib.request

from typer.testing import CliRunner

from localnet.waiting import TIMEOUT_S
from tallystick.cli.bootstrap.commands import network_app
from tallystick.testing import RunningNetwork


def http_get(network: RunningNetwork, server: str, path: str, token: str) -> bytes:
    """Send a request that states no level to "node" or "books", and return the response's body."""
    entry = network.file.books[0] if server == "books" else network.file.endpoints[0]
    folder = network.folder / ("books" if server == "books" else f"nodes/{entry.name}")
    context = ssl.create_default_context(cafile=folder / "keys" / "tls.crt")
    handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    request = urllib.request.Request(entry.url + path, headers={"Authorization": f"Bearer {token}"})
    try:
        with urllib.request.build_opener(*handlers).open(request, timeout=TIMEOUT_S) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        with error:
            return error.read()


def issue_bound_token(network: RunningNetwork, account: bytes, *scopes: str) -> str:
    args = ["token", str(network.folder), "--subject", "app", "--participant", "bank-a"]
    args += [f"--scope={scope}" for scope in ("read:accounts", *scopes)]
    result = CliRunner().invoke(network_app, [*args, "--account", account.hex()])
    assert result.exit_code == 0, result.output
    return result.stdout.strip()
