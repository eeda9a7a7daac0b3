"""Overrides the `tallystick_latest_network` fixture with module scope instead of session scope.

Otherwise its nodes would keep running during thousands of later tests and pollute their captured
logs. `test_app_page` uses the fixture as an application would.
"""

import inspect

import pytest

from tallystick import testing

tallystick_latest_network = pytest.fixture(scope="module")(
    inspect.unwrap(testing.tallystick_latest_network)
)
