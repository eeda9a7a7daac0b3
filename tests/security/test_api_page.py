"""The commands in the node API reference work as written."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tallystick.cli.pay.payment_file.journal import Journal
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.wallet.core.signed_transaction import decode_signed
from tests.security.bad_inputs import encode_valid_transfer
from tests.security.real_node import RealNetwork

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/node-api.md"


def test_node_api_reference_commands_work(tmp_path: Path) -> None:
    if shutil.which("curl") is None:
        pytest.skip("there is no curl here")
    commands = re.findall(r"^```sh\n(.*?)^```$", PAGE.read_text("utf-8"), re.DOTALL | re.MULTILINE)
    assert len(commands) == 2
    with RealNetwork(tmp_path / "network") as network:
        issue = network.build_issue(1_000_000)
        assert network.edge.submit(network.token("central-bank"), issue, wait="final").status == 200
        digester = Digester(Domain(network.network.chain, network.network.hash))
        payment = decode_signed(encode_valid_transfer(network.build_target(), 1), digester)
        journal = Journal.open(network.folder / "signed.txt", digester)
        journal.record_signed([payment])
        journal.record_settled({payment.reference.digest: 7})
        script = "\n".join(commands).replace(":7601", f":{network.edge.port}")
        result = subprocess.run(
            ["bash", "-euc", script], cwd=network.folder, capture_output=True, text=True, check=True
        )
    assert '"role":"member"' in result.stdout
    assert "HTTP/1.1 200 OK" in result.stdout
    assert '"state":"final"' in result.stdout
