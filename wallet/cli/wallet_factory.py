"""Opens what a command's options name: the network's files, the key and the token, and a wallet with them.

`--as NAME` stands for the files that `tallystick network init` makes for one participant. The options themselves stand in `options`.
"""

import asyncio
import warnings
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from getpass import GetPassWarning
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import typer

from tallystick.wallet.errors import BadFile, BadKeystore

if TYPE_CHECKING:
    from tallystick.network.wire.genesis import Genesis
    from tallystick.network.wire.ids import AccountId
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.approvals import Signer
    from tallystick.wallet.keys.signers import LocalSigner
    from tallystick.wallet.transport.app_token import AppToken
    from tallystick.wallet.transport.network_file import NetworkFile

T = TypeVar("T")

SECRET_BYTES_MAX = 16 * 1024
"""A password or token file."""


@dataclass(frozen=True, slots=True)
class Who:
    """The options that name a network and a payer, as they came."""

    network: Path
    name: str = ""
    keystore: Path | None = None
    password_file: Path | None = None
    token_file: Path | None = None
    account: str = ""
    approvals: Path | None = None
    """Where a request goes, if others are to sign."""

    @property
    def folder(self) -> Path:
        return self.network if self.network.is_dir() else self.network.parent

    def signer(self) -> "LocalSigner":
        """The key, opened. `BadKeystore`, or `BadFile` if none was named."""
        from tallystick.wallet.keys.signers import LocalSigner

        keystore, password_file = self.keystore, self.password_file
        if keystore is None and self.name:
            keystore = self.folder / "wallets" / f"{self.name}.keystore.json"
            if not keystore.exists():
                raise BadFile(f"no keystore of {self.name!r} at {keystore}", hint=self._names())
            password_file = password_file or self.folder / "wallets" / f"{self.name}.password"
        if keystore is None:
            raise BadFile("no key", hint="Give --keystore FILE, or --as PARTICIPANT.")
        return LocalSigner.from_keystore(keystore, read_password(password_file))

    def _names(self) -> str:
        """A hint that lists the names for `--as`."""
        files = sorted((self.folder / "wallets").glob("*.keystore.json"))[:20]
        names = ", ".join(file.name.removesuffix(".keystore.json") for file in files)
        if names:
            return f"Say --as with one of: {names}."
        return f"There are no wallets in {self.folder.resolve()}: name the network's folder by --network, or give --keystore FILE."

    def token(self) -> "str | AppToken | None":
        """The bearer token, or what gets one; None if none was named and none lies in the network's folder."""
        if self.token_file is not None:
            return token_in(self.token_file)
        if not self.name:
            return None
        named = self.folder / "tokens" / f"{self.name}.jwt"
        if named.exists():
            return read_token(named)
        keystore = self.keystore or self.folder / "wallets" / f"{self.name}.keystore.json"
        if not keystore.exists():
            raise BadFile(
                f"nobody is called {self.name!r} in {self.folder.resolve()}", hint=self._names()
            )
        return None

    def wallet(self, *, key: bool) -> "Wallet":
        """A wallet that is not connected yet; with `key`, one that can sign."""
        from tallystick.wallet.cli.approval_option import Nobody
        from tallystick.wallet.cli.command_wallet import CommandWallet
        from tallystick.wallet.transport.network_file import NetworkFile

        if not self.network.exists():
            raise BadFile(
                f"{self.network}: No such file",
                hint="Go into the network's folder, or name it by --network (or TALLYSTICK_NETWORK).",
            )
        network = NetworkFile.load(self.network)
        signer: Signer | None = None
        if key:
            signer = self.signer() if self.approvals is None else Nobody(self.approvals)
        account = self.account or (self._root_account(network) if self.approvals else None)
        return CommandWallet(network, signer, account, self.token())

    def _root_account(self, network: "NetworkFile") -> "AccountId | None":
        """The root account of the participant that `--as` names, for requests for signatures, which open no key."""
        from tallystick.wallet.core.tx_builder import Terms

        for participant in network.genesis.participants:
            if participant.name == self.name:
                return Terms.of(network.genesis).root_account(participant.id)
        return None

    def run(self, call: "Callable[[Wallet], Awaitable[T]]", *, key: bool) -> T:
        """Run one call with a wallet and close it."""
        wallet = self.wallet(key=key)

        async def with_wallet() -> T:
            async with wallet:
                return await call(wallet)

        return asyncio.run(with_wallet())


def genesis_at(path: Path) -> "Genesis":
    """The genesis document of a file. `BadFile` if there is none, with a hint to name it."""
    from tallystick.wallet.transport.network_file import load_genesis

    if not path.exists():
        raise BadFile(f"{path}: No such file", hint="Name the network's genesis file by --genesis.")
    return load_genesis(path)


def read_secret(path: Path) -> str:
    """The first line of a small text file, however the system wrote it."""
    from tallystick.wallet.transport.secret_file import read_secret_text

    return read_secret_text(path, SECRET_BYTES_MAX)


def token_in(path: Path) -> "str | AppToken":
    """The bearer token of a file, or what gets one if the file is TOML and names an app. `BadFile` if it is neither."""
    from tallystick.wallet.transport.app_token import AppToken

    return AppToken.load(path) if path.suffix == ".toml" else read_token(path)


def read_token(path: Path) -> str:
    """The bearer token of a file. `BadFile` if it is empty."""
    token = read_secret(path).strip()
    if not token:
        raise BadFile(f"{path} holds no token", hint="Ask your operator for a new token file.")
    return token


def read_password(path: Path | None, *, confirm: bool = False) -> str:
    """The password from a file, or asked for on the terminal. `BadKeystore` if there is neither."""
    if path is not None:
        return read_secret(path)
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", GetPassWarning)  # without a terminal nobody reads along
            password: str = typer.prompt(
                "Password", hide_input=True, confirmation_prompt=confirm, err=True
            )
    except typer.Abort:
        raise BadKeystore("no password", hint="Give --password-file FILE.") from None
    return password
