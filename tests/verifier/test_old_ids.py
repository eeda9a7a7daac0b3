"""The npm package reports ID_ALREADY_USED as an unknown outcome, unless a quorum refutes it."""

import json

import pytest

from tallystick.network.wire.genesis import genesis_to_json
from tests.verifier.npm_package import app, run_command
from vectors.examples import ExampleNetwork

__all__ = ["app"]  # fixtures

SCRIPT = """
import { readFileSync } from "node:fs";
import { Network, OutcomeUnknown } from "tallystick";
const respond = (status, body) => ({ status, bytes: new TextEncoder().encode(JSON.stringify(body)) });
let submissions = 0;
const node = async (method, path) => {
  if (path !== "/v1/transactions") return respond(Number(process.argv[2]), {});
  return submissions++ === 0 ? respond(410, { code: "ID_ALREADY_USED" }) : respond(400, { code: "BAD_FIELD" });
};
const genesis = readFileSync("old-ids-genesis.json");
const bank = new Network({ genesis, nodes: Array(4).fill(node), secret: "07".repeat(32), account: "22".repeat(20) });
const error = await bank.pay("11".repeat(20), "1.00", "USD").catch((error) => error);
console.log(JSON.stringify([error instanceof OutcomeUnknown, error.message.includes("already used"), submissions]));
"""


@pytest.mark.parametrize(
    ("lookup_status", "expected"),
    [("403", [True, True, 1]), ("404", [True, False, 4])],
    ids=["unrefuted", "refuted"],
)
def test_old_id_is_never_reported_as_refused(app, lookup_status, expected):
    (app / "old-ids-genesis.json").write_bytes(genesis_to_json(ExampleNetwork().genesis))
    (app / "old-ids.js").write_text(SCRIPT)
    assert json.loads(run_command("node", "old-ids.js", lookup_status, folder=app)) == expected
