"""The nodes as the books ask them: over HTTPS, each known by the key that network.json names.

Decided here: what an answer of HTTP means. Whether blocks are true says `block_verifier`, whom to ask next `node_selection`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

import msgspec
from msgspec import Struct

from tallystick.network.proofs.block_range import GivenRun
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.config import BooksConfig
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import BadFile, WalletError
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, Silent, Timeouts
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tallystick.wallet.transport.tls import Credentials
from tallystick.wallet.verification.response_checks import Checker

ANSWER_S: Final = 15.0
"""What a node may take beyond the time that it was to wait: its largest answers, over a slow line."""
TOKEN_BYTES_MAX: Final = 16 * 1024

_PATIENCE: Final = Timeouts(answer_s=ANSWER_S)
_given = msgspec.msgpack.Decoder(GivenRun).decode


class NoAnswer(Exception):
    """Nothing usable came from a node; the text says why."""


@dataclass(frozen=True, slots=True)
class Proven:
    """What the certified state says that an account held."""

    height: int
    minor: Mapping[str, int]
    """By asset code."""


class Node(Protocol):
    """Somebody who has blocks."""

    @property
    def name(self) -> str: ...

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        """Blocks from `first` on; without any if there were none after `wait_ms`. `NoAnswer`, or `Refused(BELOW_SNAPSHOT)` with the fact
        `whole_from`."""
        ...


class _Problem(Struct, frozen=True):
    """What is read of RFC 9457."""

    code: str
    detail: str = ""
    whole_from: int = 0


@dataclass(frozen=True, slots=True)
class HttpNode:
    """A real one."""

    name: str
    _lines: "Lines"

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        """See `Node`."""
        return await self._lines.blocks(self.name, first, wait_ms)


class Lines:
    """Connections to all nodes of the books' configuration, under its token. A token that was renewed in its file is taken over."""

    def __init__(self, config: BooksConfig, network: NetworkFile) -> None:
        """`OperationalError` for a name that network.json does not have, and for a token that cannot be read."""
        self._path = config.token
        self._genesis = network.genesis
        self._entries = chosen(network, config.follow)
        self._token = read_token(config.token)
        self._endpoints = self._opened()
        self.nodes: Sequence[Node] = [HttpNode(entry.name, self) for entry in self._entries]

    def _opened(self) -> Endpoints:
        made = Endpoints(self._entries, Credentials(token=self._token), _PATIENCE)
        self._reader = Reader(made, Checker(self._genesis), Terms.of(self._genesis))
        return made

    async def close(self) -> None:
        await self._endpoints.close()

    async def account(self, account: bytes) -> Proven:
        """What an account holds, proven by whichever node answers. `NoAnswer` if none does."""
        try:
            found = await self._reader.balance(AccountId(account))
        except WalletError as error:
            raise NoAnswer(error.sentence) from None
        return Proven(found.height, found.minor)

    async def record(self, account: bytes) -> ProvenRecord:
        """The proof of an account as of a node's last block. `NoAnswer` if none gives it."""
        try:
            return await self._reader.record(f"account/{account.hex()}")
        except WalletError as error:
            raise NoAnswer(error.sentence) from None

    async def blocks(self, name: str, first: int, wait_ms: int) -> GivenRun:
        """See `Node`."""
        endpoint = self._endpoint(name)
        path, limit_s = f"/v1/blocks?from={first}&wait_ms={wait_ms}", wait_ms / 1_000 + ANSWER_S
        try:
            answer = await self._endpoints.call(endpoint, "GET", path, timeout_s=limit_s)
        except Silent as silent:
            raise NoAnswer(str(silent)) from None
        if answer.status == 401:
            await self._renew()
        try:
            if answer.status == 200:
                return _given(answer.body)
            problem = msgspec.json.decode(answer.body, type=_Problem)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise NoAnswer(f"{name}: its answer {answer.status} cannot be read") from None
        if problem.code == RejectReason.BELOW_SNAPSHOT.code:
            reason = RejectReason.BELOW_SNAPSHOT
            raise Refused(reason, problem.detail, whole_from=problem.whole_from)
        raise NoAnswer(f"{name}: {problem.code}: {problem.detail}")

    def _endpoint(self, name: str) -> Endpoint:
        return next(each for each in self._endpoints.all if each.name == name)

    async def _renew(self) -> None:
        """Speak under the token that stands in the file now."""
        token = read_token(self._path)
        if token != self._token:
            self._token, old = token, self._endpoints
            self._endpoints = self._opened()
            await old.close()


def open_network(config: BooksConfig) -> NetworkFile:
    """network.json and its genesis document, or `OperationalError`."""
    try:
        return NetworkFile.load(config.network)
    except BadFile as error:
        raise OperationalError(error.sentence) from None


def chosen(network: NetworkFile, names: Sequence[str]) -> tuple[EndpointEntry, ...]:
    """The nodes of these names, in this order; without names, all, observers last."""
    known = {entry.name: entry for entry in (*network.endpoints, *network.observers)}
    if unknown := [name for name in names if name not in known]:
        raise OperationalError(
            f"follow names {', '.join(unknown)}, but network.json has {', '.join(known)}"
        )
    return tuple(known[name] for name in names) or tuple(known.values())


def read_token(path: Path) -> str | AppToken:
    """The token in a file, or what gets one if the file is TOML and names an app at its issuer. Otherwise `OperationalError`."""
    if path.suffix == ".toml":
        try:
            return AppToken.load(path)
        except BadFile as error:
            raise OperationalError(error.sentence) from None
    try:
        with path.open("rb") as file:
            text = file.read(TOKEN_BYTES_MAX).decode("ascii").strip()
    except OSError as error:
        raise OperationalError(f"cannot read the token {path}: {error.strerror}") from None
    except ValueError:
        text = ""
    if not text or len(text.split()) != 1:
        raise OperationalError(f"{path} holds no token: `tallystick network token` makes one")
    return text
