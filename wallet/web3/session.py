"""Dispatches web3.py's JSON-RPC requests. Constants are answered locally from genesis, payments go
through the wallet, and other requests go to the books service.
"""

import re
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
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.errors import (
    BadKeystore,
    Denied,
    NotAccepted,
    NotFound,
    Unreachable,
    Untrusted,
    WalletError,
)
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.books_shards import books_endpoints
from tallystick.wallet.transport.endpoints import PATIENCE, Timeouts
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.web3.address_owners import AddressVerifier
from tallystick.wallet.web3.books_rpc import EthereumBooks
from tallystick.wallet.web3.nonces import new_nonce
from tallystick.wallet.web3.payments import Payments
from tallystick.wallet.web3.verified_reads import ProvenReads

_SECRET: Final = re.compile(r"(0x)?[0-9a-fA-F]{64}")


def signer_from(given: object) -> Signer:
    """Return a `Signer` for an eth-account account, a private key (bytes or hex) or a signer.

    Raise `BadKeystore` for anything else, without including the value in the message.
    """
    if isinstance(given, str):
        if _SECRET.fullmatch(given.strip()):
            return LocalSigner(bytes.fromhex(given.strip().removeprefix("0x")))
    elif isinstance(given, bytes):
        return LocalSigner(bytes(given))
    elif isinstance(key := getattr(given, "key", None), bytes):
        if len(key) == 32:  # eth-account's LocalAccount exposes its private key as `key`.
            return LocalSigner(bytes(key))
        if isinstance(getattr(given, "sign", None), _METHOD):
            return given  # type: ignore[return-value]  # a signer of ours, or one with its interface
    raise BadKeystore(
        "the signer must be a private key, or an account that holds one",
        hint="Pass eth_account's Account.from_key(…), a tallystick.LocalSigner, or the private key as hex.",
    )


class _Bound:
    def method(self) -> None: ...


_METHOD: Final = type(_Bound().method)


if TYPE_CHECKING:
    pass

Work = Callable[[Sequence[Any]], Awaitable[Any]]

_NEVER: Final = frozenset({"eth_accounts", "web3_clientVersion"})
"""Methods that must bypass `Methods.at_once`, because they depend on the signer or on whether the
books service is reachable.
"""

HEIGHT_S: Final = 0.5
"""Timeout in seconds for fetching the ledger's height from the nodes."""
ASSETS_KNOWN_S: Final = 10.0
"""Seconds for which the asset list is cached, unless an unknown asset is requested."""
MARK_BYTES: Final = 8
"""Random bytes in a filter id, so that identical filters get different ids."""
_NOW: Final = (None, "latest", "pending", "safe", "finalized")


class Session:
    """The wallet and request handlers behind one provider. Use it in a single event loop."""

    def __init__(
        self,
        network: NetworkFile | Path | str,
        signer: object,
        token: str | AppToken | None,
        account: str | bytes | None,
        patience: Timeouts = PATIENCE,
    ) -> None:
        """Load the network file without opening a connection."""
        key = None if signer is None else signer_from(signer)
        self._wallet = Wallet(network, key, token=token, patience=patience)
        self._account = None if account is None else account_from(account)
        self._key_address = None if key is None else address_of(key.key)
        self._payer: Holder | None = None
        self.assets = Assets(self._wallet.network.genesis)
        self._methods = Methods(self.assets, "", bytes)
        known = self._wallet.network
        endpoints = books_endpoints(self._wallet.endpoints, known.books_instances)
        self._endpoints = endpoints
        height = partial(self._wallet.reader.height, HEIGHT_S)
        self._books = EthereumBooks(endpoints, self._wallet.checker, height)
        self._owners = AddressVerifier(self._wallet, self._books)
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
        """Handle one JSON-RPC request and return its response. Raise `ConnectionError` if no server
        could be reached; nothing was sent in that case.
        """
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
        """Refresh the list of assets added since genesis.

        With `needed`, always refresh and raise `ConnectionError` on failure. Otherwise refresh only
        if the cache has expired, and ignore failures.
        """
        if not needed and time.monotonic() - self._assets_s < ASSETS_KNOWN_S:
            return
        try:
            self.assets.learn(await self._added_assets())
        except (RpcError, WalletError) as error:
            if needed:
                sentence = f"Could not fetch the list of assets: {error.sentence}"
                raise ConnectionError(sentence) from error
        self._assets_s = time.monotonic()

    async def _added_assets(self) -> Sequence[str]:
        """Fetch the network's current asset codes, verified by a node's proof. If that fails, for
        example because the access token may not read from nodes, ask the books service instead.

        The fallback is safe because a contract address is derived from the asset code, so a false
        code cannot lead to another asset.
        """
        try:
            await self._wallet.learn_assets()
            return tuple(self._wallet.terms.exponents)
        except WalletError:
            told = await self._books.ask("tallystick_assets", [])
        if not isinstance(told, list) or not all(isinstance(each, str) for each in told):
            raise Untrusted("the books service returned a malformed list of assets")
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
            # The books service's response to this method could not be verified.
            raise not_offered(method)
        return await self._books.ask(method, params)

    # The paying account

    async def _accounts(self, _: Sequence[Any]) -> list[str]:
        return [] if self._key_address is None else [address((await self._own()).address)]

    async def _own(self) -> Holder:
        """Look up, verify and cache the account that this provider pays from."""
        if self._payer is None:
            if self._key_address is None:
                raise RpcError(
                    REFUSED, "This provider is read-only because it has no key. Pass a signer."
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
                raise Untrusted(
                    "the books service returned a different account than the one that this web3 "
                    "provider pays from"
                )
            self._payer = payer
            self._wallet.own_account = AccountId(self._payer.account)
        return self._payer

    async def _as_own(self, written: Any) -> dict[str, Any]:
        """Return the transaction with `from` set to the provider's account. Raise `RpcError` if it
        names another sender.
        """
        if not isinstance(written, dict):
            raise RpcError(REFUSED, "The transaction must be an object with `to` and `data`.")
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

    # Payments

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
        """Resolve an address to its account through the books service, and verify that with the
        nodes.

        If verification fails and the address is itself an account id, that account is used.
        """
        told = _holder(await self._unless_behind("tallystick_payee", [data(at)]))
        try:
            return await self._owners.holder(told, at)
        except Untrusted:
            if not await self._owners.exists(at):
                raise
        return Holder(at, at)

    async def _count(self, params: Sequence[Any]) -> Any:
        """Handle `eth_getTransactionCount`: return a unique nonce, or the books service's count for
        an earlier block.
        """
        if len(params) > 1 and params[1] not in _NOW:
            return await self._books.ask("eth_getTransactionCount", params)
        data_from(params[0] if params else None, "The address", 20)
        return quantity(new_nonce())

    async def _estimate(self, params: Sequence[Any]) -> Any:
        """Handle `eth_estimateGas`, which fails with the reason if the payment would be
        rejected.
        """
        written = await self._as_own(params[0] if params else None)
        return await self._unless_behind("eth_estimateGas", [written])

    async def _unless_behind(self, method: str, params: Sequence[Any]) -> Any:
        """Call the books service and, if the call reverts, retry once the service has indexed the
        latest block.

        The payer may just have received funds, or the payee's account may just have been opened.
        """
        try:
            return await self._books.ask(method, params)
        except RpcError as error:
            if error.code != REVERTED or self._key_address is None:
                raise
            reverted = error
        await self._own()
        await self._wallet.balance(confirmed=True)  # Updates the wallet's latest known block.
        return await self._asked_again(method, params, reverted)

    async def _asked_again(self, method: str, params: Sequence[Any], refusal: RpcError) -> Any:
        """Retry a failed JSON-RPC call once the books service has indexed the latest block that the
        wallet has seen. Raise the original error if the service does not catch up.
        """
        try:
            return await self._books.ask(method, params, newest=True)
        except RpcError as error:
            raise refusal if error.code == UNAVAILABLE else error from None

    async def _call(self, params: Sequence[Any]) -> Any:
        """Handle `eth_call`. A current `balanceOf` comes from a node's proof if the token may read
        that account.
        """
        called = contract_calls.call_of(self.assets, params[0] if params else None)
        now = len(params) < 2 or params[1] in _NOW
        if now and called is not None and called[1].function is Function.BALANCE_OF:
            balance_minor = await self._balance_minor(called[0], called[1].addresses[0])
            if balance_minor is not None:
                return data(number(balance_minor))
        return await self._books.ask("eth_call", params, newest=True)

    async def _balance_minor(self, asset: str, at: bytes) -> int | None:
        """Return the proven balance at an address, at least as recent as every block the wallet has
        seen. Return None if no node proves it.
        """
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

    # Transactions, receipts and filters

    async def _transaction(self, params: Sequence[Any]) -> Any:
        digest = data_from(params[0] if params else None, "The hash", 32)
        return self._payments.transaction(digest) or await self._proven.transaction(params)

    async def _receipt(self, params: Sequence[Any]) -> Any:
        digest = data_from(params[0] if params else None, "The hash", 32)
        if self._payments.is_ours(digest):
            return await self._payments.receipt(digest)
        return await self._proven.receipt(params)

    async def _new_filter(self, method: str, params: Sequence[Any]) -> str:
        """Create a filter and return its id, which encodes the query and its starting block. The
        books service only validates the query.
        """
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
        """Handle `eth_getFilterChanges`. The cursor is stored locally, so it survives a restart or
        failover of the books service.
        """
        id_ = params[0] if params else None
        question, after = self._filters.find(id_)
        height, found = await self._proven.changes(question, after)
        self._filters.tell(str(id_), height)
        return found

    async def _filter_logs(self, params: Sequence[Any]) -> Any:
        """Handle `eth_getFilterLogs` and return all verified events since the filter's starting
        block.
        """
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
        raise Untrusted(
            "the books service returned an account without a valid id or address"
        ) from None
