"""The fraud service's connections to the validators, with its bank's token.

network.json and the token file are read again while the service runs, so that neither a new
validator nor a renewed token requires a restart.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.services.runtime.node_token import read_token
from tallystick.wallet.core.payee_credential import PayeeCredential, check_payee_credential
from tallystick.wallet.errors import BadFile, WalletError
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.transport.tls import Credentials
from tallystick.wallet.verification.network_follower import NetworkFollower
from tallystick.wallet.verification.payee_credentials import Badges
from tallystick.wallet.verification.response_checks import Checker

ROOT_KEYS_TIMEOUT_S: Final = 2.0
"""How long the validators get to report the keys of a bank that signed a payee credential."""


def locate_network_and_token(config: FraudConfig) -> tuple[Path, Path]:
    """Return the paths of network.json and of the token. Those in books.toml are the defaults."""
    if config.network is not None and config.token is not None:
        return config.network, config.token
    if config.books is None:
        raise OperationalError("set `books`, or both `network` and `token`, in fraud.toml")
    books_config = load_books(config.books)
    return config.network or books_config.network, config.token or books_config.token


class ValidatorAccess:
    """The endpoints of all validators. It has none until `reload` succeeds."""

    def __init__(self, config: FraudConfig, genesis: Genesis) -> None:
        self.endpoints = Endpoints((), Credentials())
        self._config, self._genesis = config, genesis
        self._credential_checker: Badges | None = None

    @property
    def validators(self) -> tuple[Endpoint, ...]:
        """Each validator's own endpoint. A load balancer would reach only some of them."""
        return self.endpoints.all

    async def reload(self) -> None:
        """Read the files again, and replace `endpoints` if the validators have changed.

        Raises:
            OperationalError: A file is unreadable, or describes another network.
        """
        network_path, token_path = locate_network_and_token(self._config)
        try:
            network = NetworkFile.load(network_path)
        except BadFile as error:
            raise OperationalError(error.message) from None
        network_hash = genesis_hash(network.genesis)
        if network_hash != genesis_hash(self._genesis):
            raise OperationalError(
                f"{network_path} describes another network than the books database"
            )
        token = self.endpoints.credentials.token
        if not isinstance(token, AppToken):  # An application's token renews itself.
            token = read_token(token_path)
        self.endpoints.credentials = Credentials(token)
        entries = (*network.endpoints, *network.fallbacks)
        if entries == tuple(validator.listed for validator in self.validators):
            return
        old_endpoints = self.endpoints
        self.endpoints = self.endpoints.like(entries)
        self.endpoints.on_unreachable = NetworkFollower(network)
        digester = Digester(Domain(chain_of(network_hash), network_hash))
        self._credential_checker = Badges(
            self.endpoints, Checker(self._genesis, self.endpoints), digester, unix_ms
        )
        await old_endpoints.close()

    async def verify_payee_credential(self, text: str, now_ms: int) -> PayeeCredential | None:
        """Return the credential if it is valid and its bank's current keys signed it, else None.

        The payer and the validator that passed it on are not trusted.
        """
        if self._credential_checker is None:  # The service does not poll the validators.
            with suppress(OperationalError):
                await self.reload()
        if self._credential_checker is None:
            return None
        try:
            credential = PayeeCredential.read(text)
            check_payee_credential(credential, now_ms)
            await self._credential_checker.check(credential, ROOT_KEYS_TIMEOUT_S)
        except WalletError:
            return None
        return credential

    async def close(self) -> None:
        """Close all connections."""
        await self.endpoints.close()
