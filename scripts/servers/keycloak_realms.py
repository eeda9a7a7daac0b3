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

from localnet.network import ScriptError
from servers import certificates, nginx
from servers.keycloak import Server, start_server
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


def start(kept: ServerDirectory, port: int = 0, network: Path | None = None) -> list[str]:
    """Start Keycloak with a realm for each bank of `network`. Return the settings to add to
    node.toml and books.toml.
    """
    server = start_server(kept, port)
    end = f"To stop it: ./scripts/services stop keycloak --folder {kept.folder.parent}"
    if network is None:
        return [
            (
                f"Keycloak is running at {server.url}. To issue tokens for a network's banks, "
                "specify the network's directory:"
            ),
            "  ./scripts/services keycloak --network DIR",
            end,
        ]
    found = add_network(server, network)
    first = next(iter(found.values()))
    return [
        (
            f"Keycloak is running at {server.url}. Add to node.toml and books.toml, above the "
            "first [section]:"
        ),
        f"  issuers = {json.dumps(str(first.issuers))}",
        f"An app of {first.bank} can now fetch its tokens automatically:",
        f"  tallystick status --network {network} --token-file {first.app}",
        (
            f"User {first.person} of {first.bank} can sign in to the web pages with the password "
            f"and second factor in {first.folder}/person.json"
        ),
        end,
    ]


def sign_on(network: Path) -> dict[str, SignOn]:
    """Return the credentials that `add_network` created for a network directory, by bank name."""
    folder = network.resolve() / FOLDER
    return {path.parent.name: _read(path.parent) for path in sorted(folder.glob("*/person.json"))}


def add_network(
    server: Server, network: Path, banks: Sequence[str] = (), pages: Sequence[str] = ()
) -> dict[str, SignOn]:
    """Create a realm for each of `banks`, or for all banks of the network if none is given.
    Existing realms are kept.

    `pages` lists additional URLs of the books service's web pages, such as
    `https://localhost:8443`. The URLs in network.json and those of `./scripts/services nginx` are
    always included.
    """
    file = NetworkFile.load(network)
    chain = str(chain_of(genesis_hash(file.genesis)))
    folder = network.resolve() / FOLDER
    folder.mkdir(mode=0o700, exist_ok=True)
    authority = server.authority.certificate.read_bytes()
    (folder / "authority.crt").write_bytes(authority)
    port = ServerDirectory(server.kept.folder.parent / "nginx").port() or nginx.PORT
    before = (f"https://{host}:{port}" for host in ("localhost", "127.0.0.1"))
    known = {*(each.url.rstrip("/") for each in file.books), *before, *pages}
    wanted = [each for each in file.genesis.participants if not banks or each.name in banks]
    if not wanted:
        raise ScriptError(f"{network} has none of the banks {', '.join(banks)}")
    for bank in wanted:
        _add_bank(server, folder / _plain(bank.name), bank, chain)
        _allow_redirects(server, realm_of(bank.name, chain), known)
    # Include the banks of earlier calls, because running servers reload this file.
    there = [
        each
        for each in file.genesis.participants
        if (folder / _plain(each.name) / "person.json").exists()
    ]
    text = "\n".join(_entry(server, bank, chain) for bank in there)
    write_output(folder / "issuers.toml", text.encode())
    _give(network, folder)
    return sign_on(network)


def realm_of(bank: str, chain: str) -> str:
    """Return the name of a bank's realm. It includes the chain id so that several networks can
    share one Keycloak.
    """
    return f"{_plain(bank)}-{chain}"


def _plain(name: str) -> str:
    """Return a participant's name in a form that is safe in URLs and paths."""
    return re.sub(r"[^a-z0-9-]+", "-", name.lower()).strip("-") or "bank"


def _allow_redirects(server: Server, realm: str, pages: set[str]) -> None:
    """Add the URLs in `pages` to the realm's allowed redirect URIs."""
    (client,) = server.ask("GET", f"/realms/{quote(realm)}/clients?clientId=books")
    known = set(client["redirectUris"])
    wanted = known | {f"{each}/sign-in/back" for each in pages}
    if wanted != known:
        client["redirectUris"] = sorted(wanted)
        outs = sorted(each.removesuffix("/back") for each in wanted)
        client["attributes"]["post.logout.redirect.uris"] = "##".join(outs)
        server.ask("PUT", f"/realms/{quote(realm)}/clients/{client['id']}", client)


def _add_bank(server: Server, folder: Path, bank: ParticipantEntry, chain: str) -> None:
    realm = realm_of(bank.name, chain)
    if (folder / "person.json").exists() and server.ask("GET", f"/realms/{quote(realm)}"):
        return
    server.ask("DELETE", f"/realms/{quote(realm)}")
    folder.mkdir(mode=0o700, exist_ok=True)
    totp, password, app_secret, books_secret = (secrets.token_urlsafe(15) for _ in range(4))
    server.ask(
        "POST",
        "/realms",
        filled(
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
    _write(folder / "books.secret", books_secret)
    _write(folder / "payments.secret", app_secret)
    issuer = json.dumps(f"{server.url}/realms/{realm}")
    common = f'issuer = {issuer}\nauthority = "../authority.crt"\n'
    _write(folder / "payments.toml", f'{common}client = "payments"\nsecret = "payments.secret"\n')
    _write(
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
    _write(folder / "person.json", json.dumps(person, indent=1))


def filled(value: Any, words: dict[str, Any]) -> Any:
    """Replace each `${name}` in a JSON document. A string that consists of only a placeholder is
    replaced by the value itself.
    """
    if isinstance(value, dict):
        return {name: filled(each, words) for name, each in value.items()}
    if isinstance(value, list):
        return [filled(each, words) for each in value]
    if not isinstance(value, str):
        return value
    if (alone := re.fullmatch(r"\$\{(\w+)\}", value)) is not None:
        return words[alone[1]]
    return re.sub(r"\$\{(\w+)\}", lambda found: str(words[found[1]]), value)


def _entry(server: Server, bank: ParticipantEntry, chain: str) -> str:
    """Return the bank's `[[issuer]]` table for issuers.toml."""
    folder = _plain(bank.name)
    return f"""\
[[issuer]]
name = {json.dumps(bank.name)}
url = {json.dumps(f"{server.url}/realms/{realm_of(bank.name, chain)}")}
authority = "authority.crt"
participant = {int(bank.id)}
scopes = {json.dumps(list(_ROLES))}
certificates = "authority.crt"
[issuer.people]
client = "books"
secret = "{folder}/books.secret"
amr = ["otp"]
"""


def _read(folder: Path) -> SignOn:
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


def _write(path: Path, text: str) -> None:
    path.unlink(missing_ok=True)
    path.touch(0o600)
    path.write_text(text)


def _give(network: Path, folder: Path) -> None:
    """Give the files in `folder` to the owner of the network directory."""
    if os.getuid() == 0:
        owner = network.stat()
        for path in (folder, *folder.rglob("*")):
            os.chown(path, owner.st_uid, owner.st_gid)
