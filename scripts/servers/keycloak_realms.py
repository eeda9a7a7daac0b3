"""Creates a Keycloak realm for each bank of a network, and the files that nodes, the books service,
apps and tests need to use it.

Each realm has one app with a client secret, one app with a client certificate, and one user with a
second factor. Their secrets are generated here and stored in `DIR/sign-on`, readable only by the
owner of DIR.

Example:
    found = sign_on(network)["bank-a"]  # a `SignOn`, after `add_network` has run
"""

import json
import os
import re
import secrets
from base64 import b32encode
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from localnet.errors import ScriptError
from servers import certificates, nginx
from servers.keycloak import KeycloakServer, start_server
from servers.server_folder import ServerDirectory
from tallystick.common.atomic_files import write_output
from tallystick.network.wire.genesis import ParticipantEntry, chain_of, genesis_hash
from tallystick.wallet.transport.network_file import NetworkFile

REALM: Final = Path(__file__).with_name("keycloak-realm.json")
FOLDER: Final = "sign-on"
PERSON: Final = "alex"
_ROLES: Final = ("submit", "read:own", "gateway", "compliance")


@dataclass(frozen=True, slots=True)
class SignOn:
    """The credentials of one bank's apps and user."""

    bank: str
    issuer: str
    """The URL of the bank's identity provider, which is the `iss` claim of its tokens."""
    authority: Path
    """The CA certificate to trust for the identity provider."""
    issuers: Path
    """The file for the `issuers` setting in node.toml and books.toml."""
    app: Path
    """A file for `--token-file` with the app's identity provider, client id and secret."""
    client: str
    secret: Path
    """The file with the secret for the client id `client`."""
    bound_app: Path
    """A file for `--token-file` for an app whose tokens are bound to its certificate."""
    person: str
    password: str
    totp: str
    """The user's TOTP secret in Base32, as authenticator apps expect it."""

    @property
    def folder(self) -> Path:
        """The directory that contains this bank's secrets."""
        return self.app.parent


def start(directory: ServerDirectory, port: int = 0, network: Path | None = None) -> list[str]:
    """Start Keycloak with a realm for each bank of `network`. Return the settings to add to
    node.toml and books.toml.
    """
    server = start_server(directory, port)
    stop_hint = f"To stop it: ./scripts/services stop keycloak --folder {directory.folder.parent}"
    if network is None:
        return [
            (
                f"Keycloak is running at {server.url}. To issue tokens for a network's banks, "
                "specify the network's directory:"
            ),
            "  ./scripts/services keycloak --network DIR",
            stop_hint,
        ]
    credentials = add_network(server, network)
    first_bank = next(iter(credentials.values()))
    return [
        (
            f"Keycloak is running at {server.url}. Add to node.toml and books.toml, above the "
            "first [section]:"
        ),
        f"  issuers = {json.dumps(str(first_bank.issuers))}",
        f"An app of {first_bank.bank} can now fetch its tokens automatically:",
        f"  tallystick status --network {network} --token-file {first_bank.app}",
        (
            f"User {first_bank.person} of {first_bank.bank} can sign in to the web pages with the password "
            f"and second factor in {first_bank.folder}/person.json"
        ),
        stop_hint,
    ]


def load_sign_on_credentials(network: Path) -> dict[str, SignOn]:
    """Return the credentials that `add_network` created for a network directory, by bank name."""
    folder = network.resolve() / FOLDER
    return {
        path.parent.name: _read_credentials(path.parent)
        for path in sorted(folder.glob("*/person.json"))
    }


def add_network(
    server: KeycloakServer, network: Path, banks: Sequence[str] = (), page_urls: Sequence[str] = ()
) -> dict[str, SignOn]:
    """Create a realm for each of `banks`, or for all banks of the network if none is given.
    Existing realms are kept.

    `page_urls` lists additional URLs of the books service's web pages, such as
    `https://localhost:8443`. The URLs in network.json and those of `./scripts/services nginx` are
    always included.
    """
    network_file = NetworkFile.load(network)
    chain = str(chain_of(genesis_hash(network_file.genesis)))
    folder = network.resolve() / FOLDER
    folder.mkdir(mode=0o700, exist_ok=True)
    authority = server.authority.certificate.read_bytes()
    (folder / "authority.crt").write_bytes(authority)
    port = ServerDirectory(server.kept.folder.parent / "nginx").read_port() or nginx.PORT
    proxy_urls = (f"https://{host}:{port}" for host in ("localhost", "127.0.0.1"))
    redirect_bases = {
        *(endpoint.url.rstrip("/") for endpoint in network_file.books),
        *proxy_urls,
        *page_urls,
    }
    selected_banks = [
        participant
        for participant in network_file.genesis.participants
        if not banks or participant.name in banks
    ]
    if not selected_banks:
        raise ScriptError(f"{network} has none of the banks {', '.join(banks)}")
    for bank in selected_banks:
        _create_bank_realm(server, folder / _slugify(bank.name), bank, chain)
        _allow_redirects(server, realm_name(bank.name, chain), redirect_bases)
    # Include the banks of earlier calls, because running servers reload this file.
    configured_banks = [
        participant
        for participant in network_file.genesis.participants
        if (folder / _slugify(participant.name) / "person.json").exists()
    ]
    text = "\n".join(_format_issuer_table(server, bank, chain) for bank in configured_banks)
    write_output(folder / "issuers.toml", text.encode())
    _chown_to_network_owner(network, folder)
    return load_sign_on_credentials(network)


def realm_name(bank: str, chain: str) -> str:
    """Return the name of a bank's realm. It includes the chain id so that several networks can
    share one Keycloak.
    """
    return f"{_slugify(bank)}-{chain}"


def _slugify(name: str) -> str:
    """Return a participant's name in a form that is safe in URLs and paths."""
    return re.sub(r"[^a-z0-9-]+", "-", name.lower()).strip("-") or "bank"


def _allow_redirects(server: KeycloakServer, realm: str, page_urls: set[str]) -> None:
    """Add the URLs in `page_urls` to the realm's allowed redirect URIs."""
    (client,) = server.ask("GET", f"/realms/{quote(realm)}/clients?clientId=books")
    current_uris = set(client["redirectUris"])
    new_uris = current_uris | {f"{url}/sign-in/back" for url in page_urls}
    if new_uris != current_uris:
        client["redirectUris"] = sorted(new_uris)
        logout_uris = sorted(uri.removesuffix("/back") for uri in new_uris)
        client["attributes"]["post.logout.redirect.uris"] = "##".join(logout_uris)
        server.ask("PUT", f"/realms/{quote(realm)}/clients/{client['id']}", client)


def _create_bank_realm(
    server: KeycloakServer, folder: Path, bank: ParticipantEntry, chain: str
) -> None:
    realm = realm_name(bank.name, chain)
    if (folder / "person.json").exists() and server.ask("GET", f"/realms/{quote(realm)}"):
        return
    server.ask("DELETE", f"/realms/{quote(realm)}")
    folder.mkdir(mode=0o700, exist_ok=True)
    totp, password, app_secret, books_secret = (secrets.token_urlsafe(15) for _ in range(4))
    server.ask(
        "POST",
        "/realms",
        fill_placeholders(
            json.loads(REALM.read_text()),
            {
                "realm": realm,
                "display": bank.name,
                "audience": chain,
                "authority": certificates.NAME,
                "books_secret": books_secret,
                "app_secret": app_secret,
                "roles": list(_ROLES),
                "person": PERSON,
                "password": password,
                "totp_secret_data": json.dumps({"value": totp}),
            },
        ),
    )
    server.authority.issue(
        f"{realm}-payments-bound", folder / "payments-bound.crt", folder / "payments-bound.key"
    )
    _write_private_file(folder / "books.secret", books_secret)
    _write_private_file(folder / "payments.secret", app_secret)
    issuer = json.dumps(f"{server.url}/realms/{realm}")
    common = f'issuer = {issuer}\nauthority = "../authority.crt"\n'
    _write_private_file(
        folder / "payments.toml", f'{common}client = "payments"\nsecret = "payments.secret"\n'
    )
    _write_private_file(
        folder / "payments-bound.toml",
        f'{common}client = "payments-bound"\ncertificate = "payments-bound.crt"\nkey = "payments-bound.key"\n',
    )
    person = {
        "bank": bank.name,
        "issuer": json.loads(issuer),
        "name": PERSON,
        "password": password,
        "totp": b32encode(totp.encode()).decode().rstrip("="),
    }
    # written last, to mark the setup as complete
    _write_private_file(folder / "person.json", json.dumps(person, indent=1))


def fill_placeholders(value: Any, substitutions: dict[str, Any]) -> Any:
    """Replace each `${name}` in a JSON document. A string that consists of only a placeholder is
    replaced by the value itself.
    """
    if isinstance(value, dict):
        return {name: fill_placeholders(item, substitutions) for name, item in value.items()}
    if isinstance(value, list):
        return [fill_placeholders(item, substitutions) for item in value]
    if not isinstance(value, str):
        return value
    if (full_match := re.fullmatch(r"\$\{(\w+)\}", value)) is not None:
        return substitutions[full_match[1]]
    return re.sub(r"\$\{(\w+)\}", lambda match: str(substitutions[match[1]]), value)


def _format_issuer_table(server: KeycloakServer, bank: ParticipantEntry, chain: str) -> str:
    """Return the bank's `[[issuer]]` table for issuers.toml."""
    folder = _slugify(bank.name)
    return f"""\
[[issuer]]
name = {json.dumps(bank.name)}
url = {json.dumps(f"{server.url}/realms/{realm_name(bank.name, chain)}")}
authority = "authority.crt"
participant = {int(bank.id)}
scopes = {json.dumps(list(_ROLES))}
certificates = "authority.crt"
[issuer.people]
client = "books"
secret = "{folder}/books.secret"
amr = ["otp"]
"""


def _read_credentials(folder: Path) -> SignOn:
    person = json.loads((folder / "person.json").read_text())
    return SignOn(
        bank=person["bank"],
        issuer=person["issuer"],
        authority=folder.parent / "authority.crt",
        issuers=folder.parent / "issuers.toml",
        app=folder / "payments.toml",
        client="payments",
        secret=folder / "payments.secret",
        bound_app=folder / "payments-bound.toml",
        person=person["name"],
        password=person["password"],
        totp=person["totp"],
    )


def _write_private_file(path: Path, text: str) -> None:
    path.unlink(missing_ok=True)
    path.touch(0o600)
    path.write_text(text)


def _chown_to_network_owner(network: Path, folder: Path) -> None:
    """Give the files in `folder` to the owner of the network directory."""
    if os.getuid() == 0:
        owner = network.stat()
        for path in (folder, *folder.rglob("*")):
            os.chown(path, owner.st_uid, owner.st_gid)
