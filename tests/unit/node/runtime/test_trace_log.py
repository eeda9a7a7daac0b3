"""Tests which of the core's trace events reach the operator's log."""

from unittest.mock import Mock, patch

from tallystick.node.core.effects import TraceEvent
from tallystick.node.runtime import event_loop


def test_block_that_breaks_an_invariant_is_logged_with_its_cause() -> None:
    facts = {"height": 7, "error": "the supply has changed"}
    with patch.object(event_loop, "_log") as log:
        for name in "block-final", "poison-block":
            event_loop.Driver._record_trace(Mock(), 0, TraceEvent(name, facts))
    log.warning.assert_called_once_with("poison-block", **facts)
