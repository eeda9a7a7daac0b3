"""Checks that responses to clients remain true (I3, I8).

A received or accepted transaction ends up on the ledger or passes its deadline. An issued receipt
appears in every later ledger, and every retry returns the same receipt.
"""

from dataclasses import dataclass, field

import msgspec

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import batch_digest, build_batch_ack_message
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import CheckedBody, InvalidBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import BODY_MESSAGE, Forward, Held
from tallystick.node.storage.memory_store import MemoryStore
from tests.sim.checkers import Violation, require
from tests.sim.checkers.chain import BalanceModel, Chain
from tests.sim.crypto import CachingBodyChecker, VoteKeys


@dataclass(slots=True)
class ClientChecker:
    chain_id: int
    keys: VoteKeys
    bodies: CachingBodyChecker
    chain: Chain
    admitted: dict[BodyId, str] = field(default_factory=dict)
    """The strongest status that an honest node or f+1 signatures reported for each body id."""
    raws: dict[BodyId, bytes] = field(default_factory=dict)
    answers: dict[str, int] = field(default_factory=dict)
    """The count of each kind of response. A run in which nothing settles proves little."""

    def on_answers(self, answers: tuple[Answer, ...], is_honest: bool) -> None:
        for answer in answers:
            kind = answer.reason.code if answer.reason is not None else answer.state
            self.answers[kind] = self.answers.get(kind, 0) + 1
            if answer.state == "accepted":
                self._check_accepted(answer)
            elif answer.state == "received" and is_honest:
                self.admitted.setdefault(answer.body_id, "received")
            elif answer.state == "final" and is_honest:
                self._check_final(answer)

    def _check_accepted(self, answer: Answer) -> None:
        """Check an acceptance. f+1 valid signatures are binding, regardless of which node relays
        them.
        """
        message = build_batch_ack_message(self.chain_id, 0, answer.batch)
        holders = {node for node, _ in answer.holders}
        are_signatures_valid = all(
            any(
                self.keys.verify(key, message, signature)
                for key in self.chain.epochs.list_vote_keys(node)
            )
            for node, signature in answer.holders
        )
        require(
            are_signatures_valid and self.chain.epochs.exceeds_fault_limit(holders),
            "I3",
            "accepted without f+1 signatures",
        )
        require(
            answer.body_id in answer.siblings and batch_digest(answer.siblings) == answer.batch,
            "I3",
            "accepted by signatures over another batch",
        )
        self.admitted[answer.body_id] = "accepted"

    def _check_final(self, answer: Answer) -> None:
        """Check that the receipt's position matches the transaction's position in the canonical
        chain.
        """
        model, position = self.chain.model, (answer.height, answer.index)
        body_position = model.bodies.get(answer.body_id)
        digest = self._find_digest(answer.body_id)
        digest_position = model.places.get(digest) if digest is not None else None
        end_position = model.ended.get(digest) if digest is not None else None
        require(
            position in (body_position, digest_position) or position == end_position,
            "I8",
            f"a client was sent to {position}, but its transaction is at {body_position or digest_position}",
        )
        if body_position is None:
            require(
                position in (digest_position, end_position),
                "I8",
                f"a retry was answered with {position}, not {digest_position}",
            )
        self.admitted[answer.body_id] = "final"

    def _find_digest(self, transaction_id: BodyId) -> bytes | None:
        result = self.bodies.by_id.get(transaction_id)
        return result.digest if isinstance(result, CheckedBody) else None

    def find_unresolved(self, time_ms: int) -> list[BodyId]:
        """Return the admitted transactions that are neither on the ledger (by body or by digest)
        nor expired at `time_ms`.
        """
        model = self.chain.model
        unresolved_ids: list[BodyId] = []
        for body, state in self.admitted.items():
            result = self.bodies.check(self.raws[body])
            if isinstance(result, InvalidBody):
                raise Violation("I8", f"{state}, though it is {result.reason.code}")
            is_ordered = body in model.bodies or result.digest in model.places
            if not is_ordered and result.transaction.valid_until_ms >= time_ms:
                unresolved_ids.append(body)
        return unresolved_ids


@dataclass(slots=True)
class AcknowledgementChecker:
    """Tracks the transactions for which honest nodes have signed storage acknowledgements."""

    bodies: CachingBodyChecker
    model: BalanceModel
    batches: dict[bytes, tuple[BodyId, ...]] = field(default_factory=dict)
    """Maps each batch digest to its body ids, collected from every `Forward` message."""
    held: dict[NodeId, dict[BodyId, None]] = field(default_factory=dict)

    def on_frame_sent(self, node: NodeId, frame: bytes, is_honest: bool) -> None:
        """Inspect an outgoing frame on the transaction bodies channel."""
        try:
            message = BODY_MESSAGE.decode(frame[1:])
        except Refused:
            return
        if isinstance(message, Forward):
            ids = tuple([body_id(raw) for raw in message.bodies])
            self.batches[batch_digest(ids)] = ids
        elif isinstance(message, Held) and is_honest:
            batch_ids = self.batches.get(message.batch)
            if batch_ids is None:
                raise Violation("I3", f"member {node} holds a batch that nobody forwarded")
            self.held.setdefault(node, {}).update(dict.fromkeys(batch_ids))

    def on_restart(self, name: str, node: NodeId, store: MemoryStore, ledger: Ledger) -> None:
        """Check after a restart that every transaction that the node acknowledged is on its disk,
        final, or expired.
        """
        acknowledged = self.held.get(node)
        if not acknowledged:
            return
        rows = store.scan(schema.BATCH)
        on_disk = {body_id(raw) for _, value in rows for raw in _RAWS.decode(value)}
        for body in acknowledged:
            if body not in on_disk:
                self._check_final_or_expired(name, body, ledger)

    def _check_final_or_expired(self, name: str, body: BodyId, ledger: Ledger) -> None:
        """Check that a transaction missing from a node's disk is final at that node or expired."""
        result = self.bodies.get_result(body)
        if isinstance(result, InvalidBody):
            raise Violation("I3", f"{name} signed to hold what is {result.reason.code}")
        positions = (self.model.bodies.get(body), self.model.places.get(result.digest))
        is_final = any(
            position is not None and position[0] <= ledger.height for position in positions
        )
        until_ms = result.transaction.valid_until_ms
        require(
            is_final or until_ms < ledger.time_ms,
            "I3",
            f"{name} lost a transaction that it signed to hold (deadline {until_ms}, time {ledger.time_ms})",
        )


_RAWS = msgspec.msgpack.Decoder(list[bytes])
