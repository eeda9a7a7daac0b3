"""`approval merge` combines the signatures on copies of one approval file."""

import json
from pathlib import Path

from typer.testing import CliRunner

from tallystick import LocalSigner, Wallet
from tallystick.__main__ import app
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.network.wire.transactions import LiftEpochLimit
from tallystick.wallet.core import approvals, tx_builder

NOW_MS = 1_700_000_000_000


def test_only_valid_copies_of_one_transaction_are_merged(tmp_path: Path) -> None:
    create_network(NetworkPlan(tmp_path / "network", members=1, banks=1), NOW_MS)
    wallet = Wallet(tmp_path / "network")
    anna, ben = LocalSigner.generate(), LocalSigner.generate()
    for name, signer, id_ in (("anna", anna, b"1"), ("ben", ben, b"1"), ("other", ben, b"2")):
        envelope = tx_builder.build_envelope(wallet.terms, bytes(20), id_ * 32, NOW_MS, None)
        keys = anna.key, ben.key
        approval = approvals.create_approval(LiftEpochLimit(*envelope), wallet.digester, keys, 2)
        approval = approvals.sign(approval, signer)
        (tmp_path / name).write_bytes(approvals.to_bytes(approval))
    ((_, foreign_signature),) = approval.signatures
    ((_, signature),) = approvals.from_bytes(
        (tmp_path / "ben").read_bytes(), wallet.digester
    ).signatures
    forged = (tmp_path / "ben").read_text().replace(signature.hex(), foreign_signature.hex())
    (tmp_path / "forged").write_text(forged)

    def merge(*names: str, out: str = "out") -> dict:
        files = [str(tmp_path / name) for name in names]
        options = f"--out={tmp_path / out}", f"--network={tmp_path / 'network'}", "--json"
        return json.loads(CliRunner().invoke(app, ["approval", "merge", *files, *options]).stdout)

    def read_error(*names: str, out: str = "out") -> str:
        return merge(*names, out=out)["error"]["sentence"]

    assert "different transactions" in read_error("anna", "other")
    assert f"{tmp_path / 'forged'}: " in read_error("anna", "forged")
    assert "already exists" in read_error("anna", "ben", out="other")
    assert not (tmp_path / "out").exists()
    assert merge("anna", "anna")["missing"] == 1
    assert merge("out", "ben")["missing"] == 0
