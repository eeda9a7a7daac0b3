"""Holds against the nodes what the books say of an address: that the account which they name is found there.

Without it, books that lie could lead a payment to a thief's account, or show somebody else's payment as one to a shop. An account's id needs no word of
anybody; the genesis document has the first accounts' keys; of all others f+1 members say whether the address fits, so that one of them is honest.
"""

import asyncio
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgspec

from tallystick.network.ethereum.addresses import Holder, address_of
from tallystick.network.ethereum.errors import NO_METHOD, RpcError
from tallystick.network.ethereum.hex_encoding import address as written
from tallystick.network.ethereum.hex_encoding import data
from tallystick.wallet.errors import Denied, NotFound, Untrusted, WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Silent
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.quorum import Voices

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.web3.books_rpc import EthereumBooks

KNOWN_MAX: Final = 100_000
"""Addresses that are remembered: what once fitted names the same account for ever."""
AGAIN_S: Final = 2.0
"""How long to ask for: nodes may not know an account yet that was opened just now."""


class AddressAnswer(msgspec.Struct, frozen=True):
    fits: bool


class Owners:
    """For one wallet."""

    def __init__(self, wallet: "Wallet", books: "EthereumBooks") -> None:
        self._wallet = wallet
        self._books = books
        self._known: OrderedDict[tuple[bytes, bytes], None] = OrderedDict()
        for each in wallet.network.genesis.participants:
            if len(each.keys) == 1:
                self._keep(wallet.terms.root_account(each.id), address_of(each.keys[0]))

    async def check(self, account: bytes, address: bytes) -> None:
        """`Untrusted` unless the account is found at this address."""
        if not await self.fits(account, address):
            raise Untrusted(
                f"the books say that {written(address)} is account {account.hex()}, and the nodes do not confirm it"
            )

    async def holder(self, holder: Holder, asked: bytes | None = None) -> Holder:
        """The same holder, whose own address, and the one that was `asked` for, have been checked."""
        await self.check(holder.account, holder.address)
        if asked is not None:
            await self.check(holder.account, asked)
        return holder

    async def fits(self, account: bytes, address: bytes) -> bool:
        """Whether the account is found at this address."""
        if account == address or (account, address) in self._known:
            return True
        said = _Said()
        loop = asyncio.get_running_loop()
        until_s, opened = loop.time() + AGAIN_S, ""
        while True:
            if await self._confirmed(account, address, opened, said):
                self._keep(account, address)
                return True
            if loop.time() > until_s:
                return False
            opened = opened or await self._opened(account)  # its key may have been replaced since
            await asyncio.sleep(self._wallet.endpoints.patience.pause_s)

    async def exists(self, account: bytes) -> bool:
        """Whether there is an account with this id."""
        return await self._confirmed(account, account, "", _Said())

    async def _confirmed(self, account: bytes, address: bytes, opened: str, said: "_Said") -> bool:
        """Ask every node, f+1 of them first, until enough have said so."""
        voices = Voices(self._wallet.checker, self._wallet.endpoints)
        path = f"/v1/accounts/{account.hex()}/addresses/{address.hex()}"
        nodes = self._wallet.endpoints.ordered()
        for some in (nodes[: voices.needed], nodes[voices.needed :]):
            await asyncio.gather(*(self._ask(each, path, opened, said) for each in some))
            if voices.suffice(said.yes) or voices.suffice(said.cannot_tell):
                return True
        return False

    def _keep(self, account: bytes, address: bytes) -> None:
        self._known[account, address] = None
        if len(self._known) > KNOWN_MAX:
            self._known.popitem(last=False)

    async def _opened(self, account: bytes) -> str:
        """Where the books say that the account was opened, as the nodes read it: they look for themselves."""
        try:
            place = await self._books.ask("tallystick_opened", [data(account)])
        except RpcError as error:
            if error.code != NO_METHOD:
                raise
            return ""
        return f"?opened={place}" if isinstance(place, str) else ""

    async def _ask(self, endpoint: Endpoint, path: str, opened: str, said: "_Said") -> None:
        """Add what one node says."""
        try:
            async with self._wallet.endpoints.anew(endpoint) as way:
                answer = await self._wallet.endpoints.call(way, "GET", path + opened)
            if read_json(answer, AddressAnswer).fits:
                said.yes.add(answer.key)
        except Silent as silent:
            self._wallet.endpoints.silent(endpoint, silent)
        except (NotFound, Denied):
            if not opened:  # else it does not know that block
                said.cannot_tell.add(answer.key)
        except WalletError:
            return  # it is no help now


@dataclass(slots=True)
class _Said:
    """Who said what, by TLS key."""

    yes: set[bytes] = field(default_factory=set)
    cannot_tell: set[bytes] = field(default_factory=set)
    """Its release is older, or it shows this token nothing. If that holds for f+1 members, the books' word counts."""
