"""Verifies with the nodes that an Ethereum address belongs to the account that the books service
reports.

Otherwise a dishonest books service could redirect a payment to an attacker, or present a payment to
another account as one to a merchant. An account's own id needs no check, and the genesis document
has the founders' root keys. Any other address must be confirmed by f+1 validators, so that at least
one is honest.
"""

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgspec

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.ethereum.addresses import Holder, derive_address
from tallystick.network.ethereum.hex_encoding import encode_data
from tallystick.network.ethereum.hex_encoding import format_address as written
from tallystick.wallet.errors import Denied, Untrusted, WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Silent
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.quorum import ResponseQuorum

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.web3.books_rpc import EthereumBooks

CACHED_MAX: Final = 100_000
"""Maximum number of cached addresses. A confirmed address never changes its account."""
RETRY_S: Final = 2.0
"""Seconds to keep retrying, because nodes may not know a newly opened account yet."""


class AddressResponse(msgspec.Struct, frozen=True):
    fits: bool


class AddressVerifier:
    """Verifies and caches the mapping from Ethereum addresses to accounts, for one wallet."""

    def __init__(self, wallet: "Wallet", books: "EthereumBooks") -> None:
        self._wallet = wallet
        self._books = books
        self._verified: BoundedCache[tuple[bytes, bytes], None] = BoundedCache(limit=CACHED_MAX)
        for participant in wallet.banks:
            if len(participant.keys) == 1:
                self._cache_address(
                    wallet.terms.root_account(participant.id), derive_address(participant.keys[0])
                )

    async def check(self, account: bytes, address: bytes) -> None:
        """Raise `Untrusted` unless the nodes confirm that the address belongs to the account."""
        if not await self.is_owner(account, address):
            raise Untrusted(
                f"the books service maps {written(address)} to account {account.hex()}, but "
                "the nodes do not confirm it"
            )

    async def verify_holder(self, holder: Holder, requested_address: bytes | None = None) -> Holder:
        """Verify with the nodes an account and Ethereum address pair that the books service
        reported, and return the pair.

        If `requested_address` is given, verify that this address also belongs to the account.
        """
        await self.check(holder.account, holder.address)
        if requested_address is not None:
            await self.check(holder.account, requested_address)
        return holder

    async def is_owner(self, account: bytes, address: bytes) -> bool:
        """Return whether the nodes confirm that the address belongs to the account."""
        if account == address or (account, address) in self._verified:
            return True
        responses = _AddressResponses()
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + RETRY_S
        opened_query = ""
        while True:
            if await self._is_confirmed(account, address, opened_query, responses):
                self._cache_address(account, address)
                return True
            if loop.time() > deadline_s:
                return False
            # The account's key may have been replaced since it was opened.
            opened_query = opened_query or await self._fetch_opening_position_query(account)
            await asyncio.sleep(self._wallet.endpoints.patience.pause_s)

    async def account_exists(self, account: bytes) -> bool:
        return await self._is_confirmed(account, account, "", _AddressResponses())

    async def _is_confirmed(
        self, account: bytes, address: bytes, opened_query: str, responses: "_AddressResponses"
    ) -> bool:
        """Ask the nodes whether an Ethereum address belongs to an account. Return True if f+1
        validators confirm it, or if f+1 deny the token.

        The first f+1 nodes are queried first, and the rest only if needed.
        """
        quorum = ResponseQuorum(self._wallet.checker, self._wallet.endpoints)
        path = f"/v1/accounts/{account.hex()}/addresses/{address.hex()}"
        nodes = self._wallet.endpoints.ordered()
        # Ask only as many nodes as a quorum needs, and the others if that is not enough.
        for batch in (nodes[: quorum.needed], nodes[quorum.needed :]):
            await asyncio.gather(
                *(self._query_node(endpoint, path, opened_query, responses) for endpoint in batch)
            )
            if quorum.is_reached(responses.confirming_nodes) or quorum.is_reached(
                responses.abstaining_nodes
            ):
                return True
        return False

    def _cache_address(self, account: bytes, address: bytes) -> None:
        self._verified.put((account, address), None)

    async def _fetch_opening_position_query(self, account: bytes) -> str:
        """Ask the books service where in the ledger an account was opened, and return that position
        as a URL query string for the nodes.

        The position is only a hint, which the nodes check themselves.
        """
        position = await self._books.call_method("tallystick_opened", [encode_data(account)])
        return f"?opened={position}" if isinstance(position, str) else ""

    async def _query_node(
        self, endpoint: Endpoint, path: str, opened_query: str, responses: "_AddressResponses"
    ) -> None:
        """Ask one node whether an Ethereum address belongs to an account, and record its
        response.
        """
        try:
            async with self._wallet.endpoints.open_fresh_connection(endpoint) as connection:
                response = await self._wallet.endpoints.call(connection, "GET", path + opened_query)
            if read_json(response, AddressResponse).fits:
                responses.confirming_nodes.add(response.key)
        except Silent as no_response:
            self._wallet.endpoints.silent(endpoint, no_response)
        except Denied:
            responses.abstaining_nodes.add(response.key)
        except WalletError:
            return  # Ignore this node's response.


@dataclass(slots=True)
class _AddressResponses:
    """The nodes' responses about an address, grouped by TLS key."""

    confirming_nodes: set[bytes] = field(default_factory=set)
    abstaining_nodes: set[bytes] = field(default_factory=set)
    """Nodes that deny this token. If f+1 validators do, the books service is trusted."""
