"""Completes a signed read: asks other validators to sign what the first one returned.

The first response fixes the block. Only as many validators are asked as signatures are missing. One
that fails is replaced at once, and all others are asked if one is slow. A validator whose statement
contradicts that of f+1 others is reported by name.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from tallystick.network.proofs.cosignatures import Cosignatures
from tallystick.network.proofs.receipts import BlockProof
from tallystick.network.proofs.signed_reads import SIGNED_STATEMENTS, SignedStatements
from tallystick.network.proofs.state_records import ProvenRecord, SignedRecord, record_to_statement
from tallystick.network.wire.errors import Refused
from tallystick.wallet.errors import NotFound, Unreachable, Untrusted, WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import error_from_http_response
from tallystick.wallet.verification.response_checks import Checker

COSIGN: Final = "cosign"
"""Request type for co-signatures. Node latency is tracked separately for each request type."""

HEDGE_AFTER_S: Final = 0.25
"""How long the chosen co-signers get before the remaining validators are asked too."""

LAG_ALLOWANCE_S: Final = 1.0
"""Added to a co-signer's timeout, because it waits this long for a block that it lacks."""

log = logging.getLogger("tallystick.wallet")


class _Reply(NamedTuple):
    endpoint: Endpoint
    node: str
    signed: SignedStatements


_Signers: TypeAlias = dict[int, _Reply]


class Superseded(Unreachable):
    """The validators have moved past a read's block or epoch, so repeating the read can succeed."""


async def collect_record_cosignatures(
    endpoints: Endpoints,
    checker: Checker,
    origin: Endpoint,
    response: HttpAnswer,
    path: str,
    records: Sequence[ProvenRecord],
    *,
    for_file: bool = False,
) -> Sequence[ProvenRecord]:
    """Return signed records of one verified block with enough signatures. Records with Merkle
    proofs need none, and are returned unchanged.

    See `collect_cosignatures` for the arguments and errors.
    """
    signed_records = [record for record in records if isinstance(record, SignedRecord)]
    if not signed_records:
        return records
    statements = SignedStatements(
        tuple(map(record_to_statement, signed_records)),
        signed_records[0].epoch_step,
        tuple(signature for record in signed_records for signature in record.signatures),
    )
    signatures = await collect_cosignatures(
        endpoints,
        checker,
        origin,
        response,
        path,
        signed_records[0].block,
        statements,
        for_file=for_file,
    )
    return [
        replace(record, epoch_step=statements.epoch_step, signatures=record_signatures)
        for record, record_signatures in zip(signed_records, signatures, strict=True)
    ]


async def collect_cosignatures(
    endpoints: Endpoints,
    checker: Checker,
    origin: Endpoint,
    response: HttpAnswer,
    path: str,
    block: BlockProof,
    statements: SignedStatements,
    *,
    for_file: bool,
) -> list[Cosignatures]:
    """Return f+1 verified signatures for each statement, or a quorum's if `for_file` is True.

    `origin` answered `path` with `response`, which has the verified `block` and `statements`.

    Raises:
        Untrusted: The first signature is invalid, or f+1 validators contradict it.
        Superseded: The block or its epoch is too old.
        Unreachable: Too few validators signed.
    """
    collector = _SignatureCollector(endpoints, checker, block, response.node, statements)
    collector.add_statements(origin, response, statements)
    members = checker.members
    required_count = members.quorum if for_file else members.faults + 1
    candidates = [
        endpoint
        for endpoint in endpoints.order_cosigners(COSIGN)
        if endpoint.entry.pins != {response.key}
    ]
    route, _, query = path.partition("?")
    # The first node has already confirmed the height with a quorum.
    parameters = [part for part in query.split("&") if part not in ("", "read=quorum")]
    parameters.append(f"at={block.header.height}")
    cosigner_path = f"{route}?{'&'.join(parameters)}"
    await collector.query_cosigners(candidates, cosigner_path, required_count)
    return collector.conclude(required_count)


class _SignatureCollector:
    """The verified statements of one read, grouped by content."""

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        block: BlockProof,
        first_node: str,
        first: SignedStatements,
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._block = block
        self._first_node = first_node
        self._groups: defaultdict[tuple[bytes, ...], _Signers] = defaultdict(dict)
        self._agreeing_signers = self._groups[first.statements]
        self._responders: set[bytes] = set()
        self._epoch: int | None = None
        self._is_too_old = False
        self._failures: list[str] = []

    def add_statements(
        self, endpoint: Endpoint, response: HttpAnswer, signed: SignedStatements
    ) -> None:
        """Verify and count one validator's statements, or raise `Untrusted` or `Superseded`."""
        node = response.node
        signer, epoch = self._checker.verify_statements(node, self._block, signed)
        if self._epoch is None:
            self._epoch = epoch
        if epoch != self._epoch or epoch != self._checker.members.epoch:
            raise Superseded(f"{node} signed in epoch {epoch}, but the validator set has changed")
        # Behind a load balancer, one node could otherwise relay several validators' signatures on
        # other statements, and so contradict an honest node.
        if response.key not in self._responders:
            self._responders.add(response.key)
            self._groups[signed.statements].setdefault(signer, _Reply(endpoint, node, signed))

    async def query_cosigners(self, candidates: list[Endpoint], path: str, needed: int) -> None:
        """Ask candidates until `needed` validators agree with the first one, or none is left."""
        tasks: set[asyncio.Task[None]] = set()
        is_hedging = False
        try:
            while len(self._agreeing_signers) < needed and (tasks or candidates):
                if self._epoch != self._checker.members.epoch or self._find_contradicting_quorum():
                    return
                while candidates and (
                    is_hedging or len(self._agreeing_signers) + len(tasks) < needed
                ):
                    tasks.add(asyncio.create_task(self._query_cosigner(candidates.pop(0), path)))
                done, tasks = await asyncio.wait(
                    tasks,
                    timeout=None if is_hedging else HEDGE_AFTER_S,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                if not done:
                    is_hedging = True  # the nodes are slow, so ask all the others too
                for task in done:
                    task.result()
        finally:
            for task in tasks:
                task.cancel()

    async def _query_cosigner(self, endpoint: Endpoint, path: str) -> None:
        """Request one validator's signatures, and record them or the reason for the failure."""
        endpoints = self._endpoints
        timeout_s = endpoints.patience.answer_s + LAG_ALLOWANCE_S
        started_s = endpoints.asked(endpoint, COSIGN)
        try:
            async with endpoints.open_fresh_connection(endpoint) as connection:
                response = await endpoints.call(connection, "GET", path, timeout_s=timeout_s)
            self.add_statements(endpoint, response, _parse_statements(response))
        except asyncio.CancelledError:
            endpoints.took(endpoint, COSIGN, started_s, done=False)
            raise
        except Silent as failure:
            endpoints.silent(endpoint, failure)
            self._failures.append(str(failure))
        except (NotFound, Superseded) as error:
            self._is_too_old = True
            self._failures.append(f"{endpoint.name}: {error.message}")
        except WalletError as error:
            if isinstance(error, Untrusted):
                log.warning("%s", error.message)
            endpoints.failed(endpoint, error.message)
            self._failures.append(f"{endpoint.name}: {error.message}")
        else:
            endpoints.well(endpoint)
            endpoints.took(endpoint, COSIGN, started_s)

    def _find_contradicting_quorum(self) -> _Signers | None:
        """Return f+1 validators that agree with each other but not with the first one."""
        faults = self._checker.members.faults
        others = (group for group in self._groups.values() if group is not self._agreeing_signers)
        return next((group for group in others if len(group) > faults), None)

    def conclude(self, needed: int) -> list[Cosignatures]:
        """Return the signatures for each statement. Raises like `collect_cosignatures`."""
        if self._epoch != self._checker.members.epoch:
            raise Superseded("The validator set changed during the read.")
        if (majority := self._find_contradicting_quorum()) is not None:
            raise Untrusted(self._report_false_statement(self._first_node, majority))
        if len(self._agreeing_signers) > self._checker.members.faults:
            for group in self._groups.values():
                if group is self._agreeing_signers:
                    continue
                for reply in group.values():
                    message = self._report_false_statement(reply.node, self._agreeing_signers)
                    self._endpoints.failed(reply.endpoint, message)
                    self._failures.append(message)
        if len(self._agreeing_signers) < needed:
            error_type = Superseded if self._is_too_old else Unreachable
            reasons = "; ".join(self._failures) or "no other validator in network.json agreed"
            raise error_type(
                f"Only {len(self._agreeing_signers)} of the {needed} required validators signed the "
                f"response of {self._first_node}: {reasons}",
                hint="A read on a confidential network needs several validators. Check that the "
                "current validators are in network.json and reachable.",
            )
        by_signer = [reply.signed.signatures for _, reply in sorted(self._agreeing_signers.items())]
        return list(zip(*by_signer, strict=True))

    def _report_false_statement(self, node: str, majority: _Signers) -> str:
        names = ", ".join(reply.node for reply in majority.values())
        message = (
            f"{node} signed a false statement about block {self._block.header.height}: {names} "
            "signed a different one"
        )
        log.warning("%s", message)
        return message


def _parse_statements(response: HttpAnswer) -> SignedStatements:
    if response.status != 200:
        raise error_from_http_response(response)
    if response.content_type == "application/json":
        raise Unreachable("the node is not configured as confidential, so it signs no reads")
    try:
        return SIGNED_STATEMENTS.decode(response.body)
    except Refused as error:
        raise Untrusted(f"{response.node} returned a malformed signature: {error.detail}") from None
