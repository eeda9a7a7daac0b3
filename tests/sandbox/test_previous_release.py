"""A sandbox that the previous release created starts with this one, and keeps its data."""

import pytest

from localnet.network import find_free_ports
from localnet.releases import (
    find_release_unavailable_reason,
    release_command,
    unpack_previous_release,
)
from localnet.waiting import TIMEOUT_S
from tallystick.deploy.sandbox.layout import PORT_COUNT, Sandbox
from tallystick.hub import build_payment
from tallystick.hub.samples import CREDITOR, DEBTOR
from tests.sandbox.sandbox_process import SandboxProcess


def test_sandbox_of_the_previous_release_is_upgraded_at_its_start(tmp_path):
    if reason := find_release_unavailable_reason():
        pytest.skip(reason)
    process = SandboxProcess(tmp_path)
    previous = release_command(unpack_previous_release(tmp_path))
    earlier, later = (build_payment(DEBTOR, CREDITOR, "5.00") for _ in range(2))
    for program, payments in (previous, [earlier]), (None, [earlier, later]):
        options = [f"--base-port={find_free_ports(PORT_COUNT)}"] if program else []
        try:
            process.start(*options, program=program)
            hub = Sandbox.load(tmp_path / "sandbox").own.connect_hub()
            for payment in payments:
                assert hub.wait_for_status(payment, TIMEOUT_S).status == "ACSC"
        finally:
            process.stop()
    assert "Upgrading bank-b to this release" in process.output + process.read_log()
