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
import ssl
import zipfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from localnet.errors import ScriptError
from localnet.waiting import wait_until
from servers.certificates import CertificateAuthority
from servers.maven import JAVA_OPTIONS, download_artifact
from servers.server_folder import (
    ServerDirectory,
    create_system_user,
    is_listening,
    run_program,
    servers_root,
)
from tallystick.network.transport.https_client import HttpsClient

PORT: Final = 8543
VERSION: Final = "26.7.3"
USER: Final = "keycloak"
HEAP_MB: Final = 512
START_S: Final = 600.0
"""Startup timeout. The first start creates the database, which takes half a minute on an idle
machine and minutes on a busy one.
"""

_SETUP_CLIENT: Final = "setup"
"""The admin client that creates realms. Its secret is stored in the server's directory."""


@dataclass(frozen=True, slots=True)
class KeycloakServer:
    """A running Keycloak."""

    kept: ServerDirectory
    port: int

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    @property
    def authority(self) -> CertificateAuthority:
        """The certificate authority for the server and for the apps' client certificates."""
        return CertificateAuthority(self.kept.folder / "authority")

    def ask(self, method: str, path: str, document: object = None) -> Any:
        """Call the admin API, for example `GET /realms/NAME`. Return the parsed response, or None
        if the resource does not exist.
        """
        form = {
            "grant_type": "client_credentials",
            "client_id": _SETUP_CLIENT,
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
            status, response_body = client.request(method, path, body, headers)
        except OSError as error:
            raise ScriptError(f"Keycloak did not respond to {method} {path}: {error}") from None
        if status == 404:
            return None
        if status >= 300:
            detail = response_body.decode(errors="replace")[:500]
            raise ScriptError(f"Keycloak refused {method} {path}: {status} {detail}")
        return json.loads(response_body) if response_body else {}


def start_server(directory: ServerDirectory, port: int = 0) -> KeycloakServer:
    """Start Keycloak if it is not running, and wait until it responds. A `port` of 0 reuses the
    previous port.
    """
    create_system_user(USER)
    installation = _ensure_installation()
    folder = directory.create(USER)
    server = KeycloakServer(directory, directory.choose_port(port, PORT))
    if not directory.is_running():
        _prepare_directory(server, installation)
        secret = (folder / "setup.secret").read_text()
        environment = {
            "KC_BOOTSTRAP_ADMIN_CLIENT_ID": _SETUP_CLIENT,
            "KC_BOOTSTRAP_ADMIN_CLIENT_SECRET": secret,
        }
        directory.start("keycloak", _build_start_command(server), USER, environment)
    wait_until(
        lambda: _is_responding(server),
        f"Keycloak is not responding; see {folder}/keycloak.log",
        START_S,
    )
    return server


def _prepare_directory(server: KeycloakServer, installation: Path) -> None:
    """Set up the server's directory: create its data directories, link the shared installation, and
    generate its secrets on first start.
    """
    folder, home = server.kept.folder, server.kept.folder / "home"
    for path in (home, home / "conf", home / "data"):
        path.mkdir(exist_ok=True)
        _chown_to_server_user(path)
    for name in ("lib", "providers"):
        link = home / name
        link.unlink(missing_ok=True)
        link.symlink_to(installation / name)
    if not (folder / "setup.secret").exists():
        (folder / "setup.secret").touch(0o600)
        (folder / "setup.secret").write_text(secrets.token_urlsafe(24))
        authority = server.authority
        authority.issue("Keycloak", folder / "server.crt", folder / "server.key", server=True)
        shutil.copyfile(authority.certificate, folder / "authority.crt")
        _chown_to_server_user(folder / "server.key")


def _build_start_command(server: KeycloakServer) -> list[str]:
    """Return the Java command that `kc.sh start` would run. The script is bypassed so that signals
    reach the server directly.
    """
    folder = server.kept.folder
    return [
        *_build_java_command(folder / "home"),
        "start",
        "--optimized",
        "--cache=local",
        "--http-host=127.0.0.1",
        f"--https-port={server.port}",
        f"--hostname={server.url}",
        f"--https-certificate-file={folder}/server.crt",
        f"--https-certificate-key-file={folder}/server.key",
        f"--truststore-paths={folder}/authority.crt",
    ]


def _build_java_command(home: Path) -> list[str]:
    add_opens = [
        f"--add-opens=java.base/java.{name}=ALL-UNNAMED"
        for name in ("util", "util.concurrent", "security", "lang")
    ]
    factory = "io.quarkus.bootstrap.forkjoin.QuarkusForkJoinWorkerThreadFactory"
    return [
        "java",
        f"-Xmx{HEAP_MB}m",
        *JAVA_OPTIONS,
        "-Dfile.encoding=UTF-8",
        *add_opens,
        f"-Djava.util.concurrent.ForkJoinPool.common.threadFactory={factory}",
        f"-Dkc.home.dir={home}",
        f"-Djboss.server.config.dir={home}/conf",
        "-Djava.util.logging.manager=org.jboss.logmanager.LogManager",
        "-Dpicocli.disable.closures=true",
        "-cp",
        f"{home}/lib/quarkus-run.jar",
        "io.quarkus.bootstrap.runner.QuarkusEntryPoint",
    ]


def _ensure_installation() -> Path:
    """Return the Keycloak installation, built for an embedded database. All server directories
    share one copy.
    """
    folder = servers_root(None) / "packages"
    installation = folder / f"keycloak-{VERSION}"
    if installation.is_dir():
        return installation
    download_folder = download_artifact(
        folder, "org.keycloak", "keycloak-quarkus-dist", VERSION, single_file="zip"
    )
    staging = folder / f"keycloak-{VERSION}.partly"
    shutil.rmtree(staging, ignore_errors=True)
    with zipfile.ZipFile(next(download_folder.glob("*.zip"))) as archive:
        archive.extractall(staging)
    home = staging / f"keycloak-{VERSION}"
    for path in (home, *home.rglob("*")):
        _chown_to_server_user(path)
    command = [*_build_java_command(home), "build", "--db=dev-file", "--https-client-auth=request"]
    run_program("Keycloak could not be built", command, USER, cwd=home)
    home.rename(installation)
    shutil.rmtree(staging)
    return installation


def _chown_to_server_user(path: Path) -> None:
    if os.getuid() == 0:
        shutil.chown(path, USER, USER)


def _is_responding(server: KeycloakServer) -> bool:
    """Return whether Keycloak accepts requests. Raise `ScriptError` if it has exited."""
    server.kept.require_running("Keycloak")
    return is_listening(server.port) and server.call("GET", "/realms/master") is not None
