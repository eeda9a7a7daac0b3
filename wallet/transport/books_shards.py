"""Sends each request for the books service to the shard that has the caller's bank.

The first choice follows from the token's `participant` claim. Without that claim, a shard's
WRONG_SHARD response names the bank. The address and TLS key always come from the wallet's own
network file, never from the response.
"""

import base64
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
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


def create_books_endpoints(nodes: Endpoints, instances: Sequence[EndpointEntry]) -> Endpoints:
    """Return a pool for the books service that uses the credentials and timeouts of `nodes`."""
    if any(isinstance(instance, ShardEntry) for instance in instances):
        return ShardedEndpoints(instances, nodes)
    return nodes.like(instances)


class ShardedEndpoints(Endpoints):
    """A pool of books instances, of which only those that have the current bank are used.

    A bank that has a shard never fails over to full books, because its references, payees and
    webhooks are stored only in the shard.
    """

    def __init__(self, instances: Sequence[EndpointEntry], nodes: Endpoints) -> None:
        super().__init__(instances, nodes.credentials, nodes.patience)
        self._selected = self.all
        self._has_read_token = False

    def ordered(self, work: str = READ) -> list[Endpoint]:
        return [
            candidate for candidate in super().ordered(work) if _is_among(candidate, self._selected)
        ]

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
        send = partial(super().call, body=body, content_type=content_type, timeout_s=timeout_s)

        async def send_with_failover(candidates: Sequence[Endpoint]) -> HttpAnswer:
            *first_candidates, last_candidate = candidates
            for candidate in first_candidates:
                try:
                    return await send(candidate, method, path)
                except Silent as error:
                    self.silent(candidate, error)
            return await send(last_candidate, method, path)

        await self._select_shard_by_token()
        targets = [endpoint] if _is_among(endpoint, self._selected) else self.ordered()
        response = await send_with_failover(targets)
        refusal = _parse_shard_refusal(response)
        if refusal is not None and self._select_shard(refusal.bank):
            return await send_with_failover(self.ordered())
        return response

    async def list_account_instances(self, account: bytes) -> tuple[EndpointEntry, ...]:
        """Return the instances that have an account, for requests that bypass this pool."""
        for endpoint in self.ordered():
            with suppress(Silent):
                await self.call(endpoint, "GET", f"/v1/accounts/{account.hex()}/balances")
                break
        return tuple(dict.fromkeys(candidate.entry for candidate in self._selected))

    async def _select_shard_by_token(self) -> None:
        if self._has_read_token:
            return
        try:
            token = await self.credentials.get_bearer_token()
        except OperationalError:
            return  # the request itself reports this
        self._has_read_token = True
        if (bank := parse_token_bank(token)) is not None:
            self._select_shard(bank)

    def _select_shard(self, bank: int | None) -> bool:
        """Use a bank's shard, or else the full books. Return False if the file lists neither."""
        shards = [
            (candidate, candidate.entry)
            for candidate in self.all
            if isinstance(candidate.entry, ShardEntry)
        ]
        bank_shards = tuple(candidate for candidate, entry in shards if bank in entry.banks)
        selected = bank_shards or tuple(
            candidate for candidate in self.all if not isinstance(candidate.entry, ShardEntry)
        )
        self._selected = selected or self._selected
        return bool(selected)


def _is_among(endpoint: Endpoint, endpoints: Sequence[Endpoint]) -> bool:
    return any(candidate is endpoint for candidate in endpoints)


def _parse_shard_refusal(response: HttpAnswer) -> _Refusal | None:
    if response.status == MISDIRECTED and len(response.body) <= _JSON_BYTES_MAX:
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return msgspec.json.decode(response.body, type=_Refusal)
    return None


def parse_token_bank(token: str) -> int | None:
    """Return the bank that a JSON Web Token claims, without verifying it."""
    with suppress(IndexError, ValueError, msgspec.DecodeError):
        claims = base64.urlsafe_b64decode(token.split(".")[1] + "==")
        return msgspec.json.decode(claims, type=_Claims).participant
    return None
