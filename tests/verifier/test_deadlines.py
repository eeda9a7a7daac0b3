"""The npm package chooses deadlines that a node accepts even if its clock is slightly behind."""

import re

from msgspec.structs import replace

from tallystick.network.wire.genesis import genesis_to_json
from tallystick.network.wire.transactions.codec import decode
from tests.verifier.npm_package import app, run_command
from vectors.examples import ExampleNetwork

__all__ = ["app"]  # fixtures

SCRIPT = """
import { readFileSync, writeSync } from "node:fs";
import { Network } from "tallystick";
Date.now = () => 1_000_000;
const printSubmission = async (method, path, body) => {
  writeSync(1, body);
  process.exit();
};
const genesis = readFileSync("short-genesis.json");
const bank = new Network({ genesis, nodes: [printSubmission], secret: "07".repeat(32), account: "22".repeat(20) });
await bank.pay("11".repeat(20), "1.00", "USD");
"""


def test_default_deadline_leaves_a_margin_below_a_short_maximum(app):
    genesis = ExampleNetwork().genesis
    genesis = replace(genesis, parameters=replace(genesis.parameters, max_validity_ms=90_000))
    (app / "short-genesis.json").write_bytes(genesis_to_json(genesis))
    (app / "deadline.js").write_text(SCRIPT)
    (signed,) = re.findall("[0-9a-f]{200,}", run_command("node", "deadline.js", folder=app))
    assert decode(bytes.fromhex(signed)).valid_until_ms == 1_000_000 + 89_100
