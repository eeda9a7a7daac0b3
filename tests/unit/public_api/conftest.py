"""The network that an app's tests get, but for one module and not for the session.

Its nodes would else run beside thousands of later tests, and write into the logs that these capture. `test_app_page` uses it as an app does.
"""

import inspect

import pytest

from tallystick import testing

tallystick_network = pytest.fixture(scope="module")(inspect.unwrap(testing.tallystick_network))
