"""The invariant that ties the queues to the pending records. It shares no code with either."""

from collections import Counter

import msgspec

from tallystick.contracts.state import BlockResult, StateReader
from tallystick.network.wire.errors import invariant

_decode = msgspec.msgpack.Decoder().decode
_QUEUED = 4


def check_queues(state: StateReader, result: BlockResult) -> None:
    """Check that payments entered and left the queues exactly as their pending records did."""
    drift: Counter[bytes] = Counter()
    for key, value in result.records.items():
        if key.startswith(b"pending/"):
            for record, sign in ((state.record(key), -1), (value, 1)):
                if record is not None and _decode(record)[1] == _QUEUED:
                    drift[key[12:]] += sign
        elif key.startswith(b"queue/"):
            before, after = (
                set() if record is None else {entry[0] + entry[1] for entry in _decode(record)[1]}
                for record in (state.record(key), value)
            )
            drift.update(before - after)
            drift.subtract(after - before)
    invariant(not any(drift.values()), "a queue does not match its payments' pending records")
