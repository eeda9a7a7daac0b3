"""Test parameters for both implementations of the state map: the C extension and the pure Python
fallback.
"""

import pytest

from tallystick.network.proofs import state_map
from tests.unit.network.wire.python_fallbacks import load_pure_python

BOTH = [
    pytest.param(state_map, id="compiled" if state_map.COMPILED else "not-compiled"),
    pytest.param(load_pure_python(state_map, "tallystick.network.proofs._state_map"), id="python"),
]
