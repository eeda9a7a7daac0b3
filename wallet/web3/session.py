"""Answers web3.py's requests in an event loop: what follows from genesis at once, payments by the wallet, everything else by the books."""

import secrets
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from tallystick.network.ethereum import contract_calls
from tallystick.network.ethereum.addresses import Holder, address_of
from tallystick.network.ethereum.erc20 import Assets, Function, number
from tallystick.network.ethereum.errors import REFUSED, REVERTED, UNAVAILABLE, RpcError
from tallystick.network.ethereum.filters import Filters, Question, filter_from
from tallystick.network.ethereum.hex_encoding import (
    address,
    data,
    data_from,
    quantity,
    quantity_from,
)
from tallystick.network.ethereum.json_rpc import answer_to, params_of, request_from
from tallystick.network.ethereum.methods import NEEDS_LEDGER, Methods, not_offered
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.text_checks import is_code
from tallystick.wallet.argument_checks import account_from
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import (
    Denied,
    NotAccepted,
    NotFound,
    Unreachable,
    Untrusted,
    WalletError,
)
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.endpoints import PATIENCE, Timeouts
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.web3.address_owners import Owners
from tallystick.wallet.web3.books_rpc import EthereumBooks
from tallystick.wallet.web3.nonces import new_number
from tallystick.wallet.web3.payments import Payments
from tallystick.wallet.web3.signer_adapter import signer_from
from tallystick.wallet.web3.verified_reads import ProvenReads

if TYPE_CHECKING:
    pass

Work = Callable[[Sequence[Any]], Awaitable[Any]]

_NEVER: Final = frozenset({"eth_accounts", "web3_clientVersion"})
"""What `Methods.at_once` would answer, and we better: whose key we have, and whether the books are there."""

HEIGHT_S: Final = 0.5
"""How long the nodes may take to say how high the ledger is."""
ASSETS_KNOWN_S: Final = 10.0
"""How long nobody asks again which assets there are, unless one is missing."""
MARK_BYTES: Final = 8
"""Random ones in a filter's id, so that two who ask the same have each their own."""
_NOW: Final = (None, "latest", "pending", "safe", "finalized")


class Session:
    """The wallet behind one provider, for one event loop."""

    def __init__(
        self,
        network: NetworkFile | Path | str,
        signer: object,
        token: str | AppToken | None,
        account: str | bytes | None,
        patience: Timeouts = PATIENCE,
    ) -> None:
        """Reads the files and opens no connection."""
        key = None if signer is None else signer_from(signer)
        self._wallet = Wallet(network, key, token=token, patience=patience)
        self._account = None if account is None else account_from(account)
        self._key_address = None if key is None else address_of(key.key)
        self._payer: Holder | None = None
        self.assets = Assets(self._wallet.network.genesis)
        self._methods = Methods(self.assets, "", bytes)
        known = self._wallet.network
        endpoints = self._wallet.endpoints.like(known.books_balancers or known.books)
        self._endpoints = endpoints
        height = partial(self._wallet.reader.height, HEIGHT_S)
        self._books = EthereumBooks(endpoints, self._wallet.checker, height)
        self._owners = Owners(self._wallet, self._books)
        self._proven = ProvenReads(self._wallet, self._books, self._owners, self.assets)
        self._payments = Payments(self._wallet, self.assets)
        self._filters = Filters()
        self._assets_s = float("-inf")
        self._ours: Mapping[str, Work] = {
            "eth_accounts": self._accounts,
            "eth_call": self._call,
            "eth_estimateGas": self._estimate,
            "eth_blockNumber": self._proven.number,
            "eth_getBlockByHash": partial(self._proven.block, "eth_getBlockByHash"),
            "eth_getBlockByNumber": partial(self._proven.block, "eth_getBlockByNumber"),
            "eth_getBlockReceipts": self._proven.block_receipts,
            "eth_getFilterChanges": self._changes,
            "eth_getFilterLogs": self._filter_logs,
            "eth_getLogs": self._proven.logs,
            "eth_getTransactionByHash": self._transaction,
            "eth_getTransactionCount": self._count,
            "eth_getTransactionReceipt": self._receipt,
            "eth_newBlockFilter": partial(self._new_filter, "eth_newBlockFilter"),
            "eth_newFilter": partial(self._new_filter, "eth_newFilter"),
            "eth_sendTransaction": self._send,
            "eth_uninstallFilter": self._end_filter,
        }

    async def answer(self, body: bytes) -> dict[str, Any]:
        """The answer to one JSON-RPC request. `ConnectionError` if nobody could be reached: then nothing was sent."""
        request = request_from(body)
        try:
            result = await self._result(request.method, params_of(request))
        except RpcError as error:
            return answer_to(request.id, error)
        except Unreachable as error:
            raise ConnectionError(error.message) from error
        except WalletError as error:
            return answer_to(request.id, RpcError(REFUSED, error.message))
        return answer_to(request.id, result)

    async def learn_assets(self, needed: bool) -> None:
        """Get to know assets that were added since genesis. `needed`: in any case, and `ConnectionError` if nobody can tell; else only now and
        then."""
        if not needed and time.monotonic() - self._assets_s < ASSETS_KNOWN_S:
            return
        try:
            self.assets.learn(await self._added_assets())
        except (RpcError, WalletError) as error:
            if needed:
                sentence = f"Nobody could say which assets there are: {error.sentence}"
                raise ConnectionError(sentence) from error
        self._assets_s = time.monotonic()

    async def _added_assets(self) -> Sequence[str]:
        """By the proof of a node, or, for a token that nodes show nothing, by the books' word: a contract's address follows from the code, so a
        false code leads to no other asset."""
        try:
            await self._wallet.learn_assets()
            return tuple(self._wallet.terms.exponents)
        except WalletError:
            told = await self._books.ask("tallystick_assets", [])
        if not isinstance(told, list) or not all(isinstance(each, str) for each in told):
            raise Untrusted("the books gave no list of assets")
        return list(filter(is_code, told))

    async def close(self) -> None:
        await self._payments.close()
        await self._endpoints.close()
        await self._wallet.close()

    async def _result(self, method: str, params: Sequence[Any]) -> Any:
        if method not in _NEVER:
            found = self._methods.at_once(method, params)
            if found is not NEEDS_LEDGER:
                return found
        work = self._ours.get(method)
        if work is not None:
            return await work(params)
        if method not in self._methods.reading and method not in _NEVER:
            raise not_offered(method)  # nothing here could check what books answer to it
        return await self._books.ask(method, params)

    # -- who pays ------------------------------------------------------------------------------------------------------

    async def _accounts(self, _: Sequence[Any]) -> list[str]:
        return [] if self._key_address is None else [address((await self._own()).address)]

    async def _own(self) -> Holder:
        """The account that this provider pays from."""
        if self._payer is None:
            if self._key_address is None:
                raise RpcError(
                    REFUSED, "This provider has no key, so it only reads: give it a signer."
                )
            account = None if self._account is None else data(self._account)
            asked = [data(self._key_address), account]
            try:
                found = await self._books.ask("tallystick_payer", asked)
            except RpcError as error:
                if error.code != REFUSED:
                    raise
                found = await self._asked_again("tallystick_payer", asked, error)
            payer = await self._owners.holder(_holder(found))
            if self._account is None:
                await self._owners.check(payer.account, self._key_address)
            elif payer.account != self._account:
                raise Untrusted("the books gave another account than this provider's")
            self._payer = payer
            self._wallet.own_account = AccountId(self._payer.account)
        return self._payer

    async def _as_own(self, written: Any) -> dict[str, Any]:
        """A transaction with our account as its sender. `RpcError` if it names somebody else's."""
        if not isinstance(written, dict):
            raise RpcError(REFUSED, "A transaction is an object with to and data.")
        named = written.get("from")
        if self._key_address is None:
            return written
        own = await self._own()
        if named is not None and data_from(named, "from", 20) not in (
            own.address,
            self._key_address,
        ):
            raise RpcError(
                REFUSED, f"This provider signs for {address(own.address)}, not for {named}."
            )
        return {**written, "from": data(own.address)}

    # -- paying --------------------------------------------------------------------------------------------------------

    async def _send(self, params: Sequence[Any]) -> str:
        written = params[0] if params else None
        own = await self._own()
        to = written.get("to") if isinstance(written, dict) else None
        if to is not None and data_from(to, "to", 20) not in self.assets.codes:
            await self.learn_assets(needed=True)
        order = contract_calls.order_of(self.assets, await self._as_own(written))
        payee = await self._payee(order.payee)
        nonce = written.get("nonce") if isinstance(written, dict) else None
        number = None if nonce is None else quantity_from(nonce, "nonce")
        return data(await self._payments.pay(order, own, payee, number))

    async def _payee(self, at: bytes) -> Holder:
        """Whom a payment to this address reaches: what the books say, if the nodes confirm it. An account's own id is paid whatever they say."""
        told = _holder(await self._unless_behind("tallystick_payee", [data(at)]))
        try:
            return await self._owners.holder(told, at)
        except Untrusted:
            if not await self._owners.exists(at):
                raise
        return Holder(at, at)

    async def _count(self, params: Sequence[Any]) -> Any:
        """A number for the next payment, which nobody else gets. Of an earlier block, what the books say."""
        if len(params) > 1 and params[1] not in _NOW:
            return await self._books.ask("eth_getTransactionCount", params)
        data_from(params[0] if params else None, "The address", 20)
        return quantity(new_number())

    async def _estimate(self, params: Sequence[Any]) -> Any:
        """What would be rejected is refused here, with the reason."""
        written = await self._as_own(params[0] if params else None)
        return await self._unless_behind("eth_estimateGas", [written])

    async def _unless_behind(self, method: str, params: Sequence[Any]) -> Any:
        """Return the books' answer. That a payment would be rejected counts only once they know the newest block: money may have come in just
        now, or the payee's account was opened."""
        try:
            return await self._books.ask(method, params)
        except RpcError as error:
            if error.code != REVERTED or self._key_address is None:
                raise
            reverted = error
        await self._own()
        await self._wallet.balance(confirmed=True)  # shows the wallet the newest block
        return await self._asked_again(method, params, reverted)

    async def _asked_again(self, method: str, params: Sequence[Any], refusal: RpcError) -> Any:
        """Return the answer of books that know what this wallet knows. Raises their earlier `refusal` if they do not come so far."""
        try:
            return await self._books.ask(method, params, newest=True)
        except RpcError as error:
            raise refusal if error.code == UNAVAILABLE else error from None

    async def _call(self, params: Sequence[Any]) -> Any:
        """What a contract answers. The present balance of an account that the nodes show this token is theirs, with its proof."""
        called = contract_calls.call_of(self.assets, params[0] if params else None)
        now = len(params) < 2 or params[1] in _NOW
        if now and called is not None and called[1].function is Function.BALANCE_OF:
            balance_minor = await self._balance_minor(called[0], called[1].addresses[0])
            if balance_minor is not None:
                return data(number(balance_minor))
        return await self._books.ask("eth_call", params, newest=True)

    async def _balance_minor(self, asset: str, at: bytes) -> int | None:
        """Of the account at an address, as new as all that this wallet knows; None if no node proves it."""
        least = self._wallet.checker.height
        try:
            told = _holder(await self._books.ask("tallystick_payee", [data(at)]))
            account = AccountId((await self._owners.holder(told, at)).account)
            found = await self._wallet.balance(account)
            if found.height < least:
                found = await self._wallet.balance(account, confirmed=True)
        except (RpcError, Denied, NotFound, NotAccepted, Unreachable):
            return None
        return found.minor.get(asset, 0) if found.height >= least else None

    # -- what became of it ---------------------------------------------------------------------------------------------

    async def _transaction(self, params: Sequence[Any]) -> Any:
        digest = data_from(params[0] if params else None, "The hash", 32)
        return self._payments.transaction(digest) or await self._proven.transaction(params)

    async def _receipt(self, params: Sequence[Any]) -> Any:
        digest = data_from(params[0] if params else None, "The hash", 32)
        if self._payments.is_ours(digest):
            return await self._payments.receipt(digest)
        return await self._proven.receipt(params)

    async def _new_filter(self, method: str, params: Sequence[Any]) -> str:
        """The books say whether it can be asked; the filter's id, which holds the question and where it begins, is made here."""
        await self._books.ask(method, params)
        height = quantity_from(await self._proven.number(()), "height")
        if method == "eth_newBlockFilter":
            return self._filters.add(Question("blocks"), height, secrets.token_bytes(MARK_BYTES))
        filter_ = filter_from(params[0] if params else None)
        named = filter_.get("fromBlock")
        if named not in _NOW:
            first = 0 if named == "earliest" else quantity_from(named, "fromBlock")
            height = min(first - 1, height)
        return self._filters.add(Question("logs", filter_), height, secrets.token_bytes(MARK_BYTES))

    async def _changes(self, params: Sequence[Any]) -> Any:
        """The position is ours, so the books may be started again, or others take over."""
        id_ = params[0] if params else None
        question, after = self._filters.find(id_)
        height, found = await self._proven.changes(question, after)
        self._filters.tell(str(id_), height)
        return found

    async def _filter_logs(self, params: Sequence[Any]) -> Any:
        """Return all events since the filter began, each proven."""
        id_ = params[0] if params else None
        question, _ = self._filters.find(id_)
        _, began = Filters().find(id_)
        height = quantity_from(await self._proven.number(()), "height")
        if began >= height:
            return []
        return await self._proven.logs(
            [question.filter | {"fromBlock": hex(began + 1), "toBlock": hex(height)}]
        )

    async def _end_filter(self, params: Sequence[Any]) -> bool:
        return self._filters.end(params[0] if params else None)


def _holder(found: Any) -> Holder:
    try:
        return Holder(
            data_from(found["account"], "account", 20), data_from(found["address"], "address", 20)
        )
    except (KeyError, TypeError, RpcError):
        raise Untrusted("the books gave an account without its address") from None
