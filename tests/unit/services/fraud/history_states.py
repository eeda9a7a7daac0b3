"""Encodes histories that are in memory, to compare them and to imitate restarts and upgrades."""

from hashlib import sha256

from msgspec import msgpack

from tallystick.services.fraud.account_profile import AccountActivity
from tallystick.services.fraud.activities import MemoryActivities
from tallystick.services.fraud.features import VERSION, PaymentHistory
from tallystick.services.fraud.models.half_space_trees import OnlineTrees
from tallystick.services.fraud.scorer import PaymentScorer


def encode_history(history: PaymentHistory, version: int = VERSION) -> bytes:
    fields = history.position, history.time_ms, dict(history._activities), {}, history.started_ms
    return msgpack.encode((version, *fields))


def decode_history(data: bytes) -> PaymentHistory:
    fields = tuple[int, int, int, dict[bytes, AccountActivity], dict, int]
    _, position, time_ms, activities, _, started_ms = msgpack.decode(data, type=fields)
    history = PaymentHistory(MemoryActivities(activities))
    history.position, history.time_ms, history.started_ms = position, time_ms, started_ms
    return history


def encode_scorer(scorer: PaymentScorer, version: int = VERSION) -> bytes:
    trees = {bank: model.dump() for bank, model in sorted(scorer.trees.items())}
    return msgpack.encode((encode_history(scorer.history, version), trees))


def decode_scorer(data: bytes) -> PaymentScorer:
    history, trees = msgpack.decode(data)
    scorer = PaymentScorer()
    models = {bank: OnlineTrees.from_bytes(model) for bank, model in trees.items()}
    scorer.resume(decode_history(history), models)
    return scorer


def encode_snapshot(network: bytes, scorer: PaymentScorer, version: int = VERSION) -> bytes:
    """Return the snapshot that release 0.5.0 would save."""
    data = encode_scorer(scorer, version)
    return sha256(network + data).digest() + data
