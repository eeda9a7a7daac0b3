"""Sends each request for the books service to the shard that has the caller's bank.

The first choice follows from the token's `participant` claim. Without that claim, a shard's
WRONG_SHARD response names the bank. The address and TLS key always come from the wallet's own
network file, never from the response.
"""

import base64
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.transport.endpoints import READ, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.network_file import EndpointEntry, ShardEntry

MISDIRECTED: Final = 421
"""The HTTP status of WRONG_SHARD."""
_JSON_BYTES_MAX: Final = 8_192
"""Maximum size of a refusal that is parsed. It limits the nesting depth."""


class _Refusal(msgspec.Struct, frozen=True):
    bank: int | None
    """None if the request needs full books."""


class _Claims(msgspec.Struct, frozen=True):
    participant: int | None = None


def books_endpoints(nodes: Endpoints, instances: Sequence[EndpointEntry]) -> Endpoints:
    """Return a pool for the books service that uses the credentials and timeouts of `nodes`."""
    if any(isinstance(each, ShardEntry) for each in instances):
        return ShardedEndpoints(instances, nodes)
    return nodes.like(instances)


class ShardedEndpoints(Endpoints):
    """A pool of books instances, of which only those that have the current bank are used.

    A bank that has a shard never fails over to full books, because its references, payees and
    webhooks are stored only in the shard.
    """

    def __init__(self, instances: Sequence[EndpointEntry], nodes: Endpoints) -> None:
        super().__init__(instances, nodes.credentials, nodes.patience)
        self._chosen = self.all
        self._has_read_token = False

    def ordered(self, work: str = READ) -> list[Endpoint]:
        return [each for each in super().ordered(work) if _is_among(each, self._chosen)]

    async def call(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        *,
        body: bytes | None = None,
        content_type: str = "application/json",
        timeout_s: float | None = None,
    ) -> HttpAnswer:
        """Send a request to `endpoint`, or to the right shard if that is another one.

        A shard refuses before it does anything, so any request can be sent again.
        """
        send = super().call

        async def first(candidates: Sequence[Endpoint]) -> HttpAnswer:
            *others, last = candidates
            for each in others:
                try:
                    return await send(each, method, path, body=body, content_type=content_type, timeout_s=timeout_s)  # fmt: skip
                except Silent as silent:
                    self.silent(each, silent)
            return await send(last, method, path, body=body, content_type=content_type, timeout_s=timeout_s)  # fmt: skip

        await self._choose_by_token()
        answer = await first([endpoint] if _is_among(endpoint, self._chosen) else self.ordered())
        refusal = _refusal_in(answer)
        if refusal is not None and self._choose(refusal.bank):
            return await first(self.ordered())
        return answer

    async def instances_for(self, account: bytes) -> tuple[EndpointEntry, ...]:
        """Return the instances that have an account, for requests that bypass this pool."""
        for endpoint in self.ordered():
            with suppress(Silent):
                await self.call(endpoint, "GET", f"/v1/accounts/{account.hex()}/balances")
                break
        return tuple(dict.fromkeys(each.entry for each in self._chosen))

    async def _choose_by_token(self) -> None:
        if self._has_read_token:
            return
        try:
            token = await self.credentials.bearer()
        except OperationalError:
            return  # the request itself reports this
        self._has_read_token = True
        if (bank := _bank_in(token)) is not None:
            self._choose(bank)

    def _choose(self, bank: int | None) -> bool:
        """Use a bank's shard, or else the full books. Return False if the file lists neither."""
        shards = [(each, each.entry) for each in self.all if isinstance(each.entry, ShardEntry)]
        own = tuple(each for each, entry in shards if bank in entry.banks)
        found = own or tuple(each for each in self.all if not isinstance(each.entry, ShardEntry))
        self._chosen = found or self._chosen
        return bool(found)


def _is_among(endpoint: Endpoint, endpoints: Sequence[Endpoint]) -> bool:
    return any(each is endpoint for each in endpoints)


def _refusal_in(answer: HttpAnswer) -> _Refusal | None:
    if answer.status == MISDIRECTED and len(answer.body) <= _JSON_BYTES_MAX:
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return msgspec.json.decode(answer.body, type=_Refusal)
    return None


def _bank_in(token: str) -> int | None:
    """Return the bank that a JSON Web Token claims, without verifying it."""
    with suppress(IndexError, ValueError, msgspec.DecodeError):
        claims = base64.urlsafe_b64decode(token.split(".")[1] + "==")
        return msgspec.json.decode(claims, type=_Claims).participant
    return None
