"""Runs Keycloak on loopback over TLS as a bank's identity provider. It issues tokens to apps and
signs in users with a second factor.

This module builds and starts Keycloak and calls its admin API. The realm template is
`keycloak-realm.json`. `keycloak_realms` creates the realms and the files that nodes, the books
service and apps read, and starts Keycloak for `./scripts/services`.
"""

import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import zipfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

from localnet.network import ScriptError, wait_until
from servers.certificates import Authority
from servers.maven import packages
from servers.server_folder import ServerDirectory, as_user, make_user, servers_root
from tallystick.network.transport.https_client import HttpsClient

PORT: Final = 8543
VERSION: Final = "26.7.3"
USER: Final = "keycloak"
HEAP_MB: Final = 512
START_S: Final = 600.0
"""Startup timeout. The first start creates the database, which takes half a minute on an idle
machine and minutes on a busy one.
"""

_SETUP: Final = "setup"
"""The admin client that creates realms. Its secret is stored in the server's directory."""


@dataclass(frozen=True, slots=True)
class Server:
    """A running Keycloak."""

    kept: ServerDirectory
    port: int

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    @property
    def authority(self) -> Authority:
        """The certificate authority for the server and for the apps' client certificates."""
        return Authority(self.kept.folder / "authority")

    def ask(self, method: str, path: str, document: object = None) -> Any:
        """Call the admin API, for example `GET /realms/NAME`. Return the parsed response, or None
        if the resource does not exist.
        """
        form = {
            "grant_type": "client_credentials",
            "client_id": _SETUP,
            "client_secret": (self.kept.folder / "setup.secret").read_text(),
        }
        token = self.call("POST", "/realms/master/protocol/openid-connect/token", form=form)
        if token is None:
            raise ScriptError("Keycloak has no master realm")
        return self.call(method, f"/admin{path}", document, token=token["access_token"])

    def call(
        self,
        method: str,
        path: str,
        document: object = None,
        form: dict[str, str] | None = None,
        token: str = "",
    ) -> Any:
        """Send one HTTP request and return the parsed response, or None for a 404."""
        headers, body = {}, None
        if form is not None:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            body = urlencode(form).encode()
        elif document is not None:
            headers["Content-Type"], body = "application/json", json.dumps(document).encode()
        context = ssl.create_default_context(cafile=self.authority.certificate)
        client = HttpsClient("127.0.0.1", self.port, context, START_S, token or None)
        try:
            status, said = client.request(method, path, body, headers)
        except OSError as error:
            raise ScriptError(f"Keycloak did not respond to {method} {path}: {error}") from None
        if status == 404:
            return None
        if status >= 300:
            words = said.decode(errors="replace")[:500]
            raise ScriptError(f"Keycloak refused {method} {path}: {status} {words}")
        return json.loads(said) if said else {}


def start_server(kept: ServerDirectory, port: int = 0) -> Server:
    """Start Keycloak if it is not running, and wait until it responds. A `port` of 0 reuses the
    previous port.
    """
    make_user(USER)
    programs = _programs()
    folder = kept.make(USER)
    server = Server(kept, kept.choose_port(port, PORT))
    if not kept.running():
        _prepare(server, programs)
        secret = (folder / "setup.secret").read_text()
        names = {
            "KC_BOOTSTRAP_ADMIN_CLIENT_ID": _SETUP,
            "KC_BOOTSTRAP_ADMIN_CLIENT_SECRET": secret,
        }
        kept.start("keycloak", _command(server), USER, names)
    wait_until(
        lambda: _answers(server), f"Keycloak is not responding; see {folder}/keycloak.log", START_S
    )
    return server


def _prepare(server: Server, programs: Path) -> None:
    """Set up the server's directory: create its data directories, link the shared installation, and
    generate its secrets on first start.
    """
    folder, home = server.kept.folder, server.kept.folder / "home"
    for each in (home, home / "conf", home / "data"):
        each.mkdir(exist_ok=True)
        _own(each)
    for name in ("lib", "providers"):
        link = home / name
        link.unlink(missing_ok=True)
        link.symlink_to(programs / name)
    if not (folder / "setup.secret").exists():
        (folder / "setup.secret").touch(0o600)
        (folder / "setup.secret").write_text(secrets.token_urlsafe(24))
        authority = server.authority
        authority.issue("Keycloak", folder / "server.crt", folder / "server.key", server=True)
        shutil.copyfile(authority.certificate, folder / "authority.crt")
        _own(folder / "server.key")


def _command(server: Server) -> list[str]:
    """Return the Java command that `kc.sh start` would run. The script is bypassed so that signals
    reach the server directly.
    """
    folder = server.kept.folder
    return [
        *_java(folder / "home"), "start", "--optimized",
        "--cache=local", "--http-host=127.0.0.1", f"--https-port={server.port}", f"--hostname={server.url}",
        f"--https-certificate-file={folder}/server.crt", f"--https-certificate-key-file={folder}/server.key",
        f"--truststore-paths={folder}/authority.crt",
    ]  # fmt: skip


def _java(home: Path) -> list[str]:
    opened = [f"--add-opens=java.base/java.{name}=ALL-UNNAMED" for name in ("util", "util.concurrent", "security", "lang")]  # fmt: skip
    factory = "io.quarkus.bootstrap.forkjoin.QuarkusForkJoinWorkerThreadFactory"
    return [
        "java", f"-Xmx{HEAP_MB}m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:+ExitOnOutOfMemoryError",
        "-Dfile.encoding=UTF-8", "-Djava.net.preferIPv4Stack=true", *opened,
        f"-Djava.util.concurrent.ForkJoinPool.common.threadFactory={factory}",
        f"-Dkc.home.dir={home}", f"-Djboss.server.config.dir={home}/conf",
        "-Djava.util.logging.manager=org.jboss.logmanager.LogManager", "-Dpicocli.disable.closures=true",
        "-cp", f"{home}/lib/quarkus-run.jar", "io.quarkus.bootstrap.runner.QuarkusEntryPoint",
    ]  # fmt: skip


def _programs() -> Path:
    """Return the Keycloak installation, built for an embedded database. All server directories
    share one copy.
    """
    folder = servers_root(None) / "packages"
    found = folder / f"keycloak-{VERSION}"
    if found.is_dir():
        return found
    fetched = packages(folder, "org.keycloak", "keycloak-quarkus-dist", VERSION, archive=True)
    partly = folder / f"keycloak-{VERSION}.partly"
    shutil.rmtree(partly, ignore_errors=True)
    with zipfile.ZipFile(next(fetched.glob("*.zip"))) as archive:
        archive.extractall(partly)
    home = partly / f"keycloak-{VERSION}"
    for path in (home, *home.rglob("*")):
        _own(path)
    run = subprocess.run(
        [*_java(home), "build", "--db=dev-file", "--https-client-auth=request"],
        capture_output=True,
        text=True,
        check=False,
        cwd=home,
        **as_user(USER),
    )
    if run.returncode:
        raise ScriptError(
            f"Keycloak could not be built: {(run.stdout + run.stderr).strip()[-500:]}"
        )
    home.rename(found)
    shutil.rmtree(partly)
    return found


def _own(path: Path) -> None:
    if os.getuid() == 0:
        shutil.chown(path, USER, USER)


def _answers(server: Server) -> bool:
    """Return whether Keycloak accepts requests. Raise `ScriptError` if it has exited."""
    if not server.kept.running():
        log = (server.kept.folder / "keycloak.log").read_text(errors="replace")
        raise ScriptError(f"Keycloak exited unexpectedly: {log.strip()[-500:]}")
    with socket.socket() as probe:
        probe.settimeout(1.0)
        if probe.connect_ex(("127.0.0.1", server.port)) != 0:
            return False
    return server.call("GET", f"/realms/{quote('master')}") is not None
