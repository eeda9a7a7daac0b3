"""Reads `network.json` (the nodes' addresses and keys) and `genesis.json` (what everything is verified against).

Only the genesis document is trusted. An endpoint whose pinned key is no member's (an observer, a proxy) is used all the same, since every
answer needs proof.
"""

import os
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, genesis_from_json, validate_genesis
from tallystick.wallet.errors import BadFile
from tallystick.wallet.tabular.text_encoding import utf8_of

FILE_BYTES_MAX = 1024 * 1024
"""network.json: 64 nodes and 4,096 participants need about 600 kB."""


BALANCERS_MAX = 8
"""Addresses in front of one kind of server: two balancers in each of four places."""

_Url = Annotated[str, Meta(pattern="^https://", max_length=512)]


class EndpointEntry(Struct, frozen=True):
    """One node's API. Unknown fields are ignored: operators may write their own notes."""

    name: Annotated[str, Meta(min_length=1, max_length=64)]
    url: _Url
    tls_key_hash: Annotated[str, Meta(pattern="^(0x)?[0-9a-fA-F]{64}$")]
    """SHA-256 of the TLS key's SubjectPublicKeyInfo, hex."""
    node: int | None = None
    certificate: str = ""

    @property
    def pin(self) -> bytes:
        return bytes.fromhex(self.tls_key_hash.removeprefix("0x"))

    @property
    def pins(self) -> frozenset[bytes]:
        """The keys that may answer at this address."""
        return frozenset((self.pin,))

    def name_of(self, key: bytes) -> str:
        """Who answered with this key, for people."""
        return self.name


class Balancer(EndpointEntry, frozen=True, kw_only=True):
    """One address in front of several servers, each with its own key. Whoever answers there must have one of these keys."""

    behind: tuple[EndpointEntry, ...]

    @property
    def pins(self) -> frozenset[bytes]:
        return frozenset(each.pin for each in self.behind)

    def name_of(self, key: bytes) -> str:
        return next((each.name for each in self.behind if each.pin == key), self.name)


class _Balancers(Struct, frozen=True):
    """`balancers` in the file: addresses that lead to all of `endpoints`, and others that lead to all of `books`."""

    endpoints: Annotated[tuple[_Url, ...], Meta(max_length=BALANCERS_MAX)] = ()
    books: Annotated[tuple[_Url, ...], Meta(max_length=BALANCERS_MAX)] = ()


class _Document(Struct, frozen=True):
    name: Annotated[str, Meta(min_length=1, max_length=64)]
    genesis: Annotated[str, Meta(min_length=1, max_length=1024)]
    """Path of the genesis file, relative to this file."""
    endpoints: Annotated[
        tuple[EndpointEntry, ...], Meta(min_length=1, max_length=bounds.MEMBERS_MAX * 4)
    ]
    observers: Annotated[tuple[EndpointEntry, ...], Meta(max_length=bounds.MEMBERS_MAX * 4)] = ()
    books: Any = ()
    balancers: Any = None


class NetworkFile(Struct, frozen=True):
    """A network as a wallet knows it."""

    name: str
    genesis: Genesis
    endpoints: tuple[EndpointEntry, ...]
    observers: tuple[EndpointEntry, ...] = ()
    """Nodes that only read: asked for their status, never for a payment."""
    books: tuple[EndpointEntry, ...] = ()
    """Where history, statements and streams are served."""
    balancers: tuple[Balancer, ...] = ()
    """Where wallets reach the nodes; empty: at `endpoints`."""
    books_balancers: tuple[Balancer, ...] = ()
    """Where wallets reach the books; empty: at `books`."""

    @classmethod
    def load(cls, path: Path | str) -> "NetworkFile":
        """Read network.json (or the folder that holds it) and the genesis file that it names. `BadFile` with a sentence."""
        path = Path(path)
        if os.path.isdir(path):  # noqa: PTH112  # Path.is_dir raises where a folder above may not be entered
            path = path / "network.json"
        content = utf8_of(read_bounded(path, FILE_BYTES_MAX))
        try:
            document = msgspec.json.decode(content, type=_Document)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise BadFile(f"{path} is not a network file: {error}") from None
        names = [entry.name for entry in (*document.endpoints, *document.observers)]
        if len(set(names)) != len(names):
            raise BadFile(f"{path}: two endpoints have the same name")
        genesis = load_genesis(path.parent / document.genesis)
        books = _books(document.books)
        try:
            ways = _balancers(document.balancers)
        except msgspec.ValidationError as error:
            raise BadFile(f"{path}: balancers: {error}") from None
        return cls(
            document.name,
            genesis,
            document.endpoints,
            document.observers,
            books,
            _in_front(ways.endpoints, document.endpoints),
            _in_front(ways.books, books),
        )


def _books(written: Any) -> tuple[EndpointEntry, ...]:
    """The books that the file names; none if an operator's own note stands there, as it might before there were books."""
    try:
        return msgspec.convert(written, tuple[EndpointEntry, ...])
    except msgspec.ValidationError:
        return ()


def _balancers(written: Any) -> _Balancers:
    """The balancers that the file names; none if an operator's own note stands there. `ValidationError` if it is meant for us and wrong."""
    if not isinstance(written, dict) or not written.keys() & {"endpoints", "books"}:
        return _Balancers()
    return msgspec.convert(written, _Balancers)


def _in_front(urls: tuple[str, ...], behind: tuple[EndpointEntry, ...]) -> tuple[Balancer, ...]:
    return tuple(
        Balancer(
            name=url.removeprefix("https://").rstrip("/")[:64],
            url=url,
            tls_key_hash=behind[0].tls_key_hash,
            behind=behind,
        )
        for url in urls
        if behind
    )


def load_genesis(path: Path | str) -> Genesis:
    """Read genesis.json. `BadFile` with a sentence that says what is wrong."""
    path = Path(path)
    try:
        genesis = genesis_from_json(utf8_of(read_bounded(path, bounds.GENESIS_FILE_BYTES_MAX)))
    except Refused as refused:
        raise BadFile(f"{path} is not a genesis file: {refused.detail}") from None
    if wrong := validate_genesis(genesis):
        raise BadFile(f"{path} is not a sound genesis file: {'; '.join(wrong[:5])}")
    return genesis


def read_bounded(path: Path, bytes_max: int) -> bytes:
    """A file's bytes, at most `bytes_max`. `BadFile` otherwise."""
    try:
        with path.open("rb") as file:
            content = file.read(bytes_max + 1)
    except OSError as error:
        raise BadFile(
            f"{path}: {error.strerror or error}", hint="Check the path and its permissions."
        ) from None
    if len(content) > bytes_max:
        raise BadFile(f"{path} is larger than {bytes_max} bytes")
    return content
