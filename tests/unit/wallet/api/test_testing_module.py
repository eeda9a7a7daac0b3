"""`tallystick.testing` works in programs that do not have pytest."""

import subprocess
import sys


def test_testing_module_can_be_imported_without_pytest() -> None:
    program = (
        "import sys; sys.modules['pytest'] = None; from tallystick.testing import running_network"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert result.returncode == 0, result.stderr
