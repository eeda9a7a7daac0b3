"""`GET /v1/evidence` returns self-contained evidence files and limits the size of its response."""

import json
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.proofs.equivocation_file import evidence_from_bytes, verify_evidence_file
from tallystick.network.wire.genesis import genesis_from_json
from tallystick.server import bounds
from tests.security.api_harness import NodeApiHarness

VECTORS = json.loads((Path(__file__).parents[1] / "vectors" / "formats.json").read_text())
GENESIS = genesis_from_json(VECTORS["genesis"]["file"].encode())
TEXTS = [VECTORS["block"]["evidence"]["commits_file"], VECTORS["block"]["evidence_epoch_1_file"]]
FILES = [evidence_from_bytes(text.encode()) for text in TEXTS]


@pytest.fixture
def harness(tmp_path: Path) -> Any:
    with NodeApiHarness(tmp_path) as running:
        running.node.ledger.evidence_files = list(FILES)
        yield running


def get_evidence(harness: NodeApiHarness, query: str = "", status: int = 200) -> dict[str, Any]:
    reply = harness.edge.call("GET", f"/v1/evidence{query}", token=harness.issuer.token("read:all"))
    assert reply.status == status, reply.body
    document: dict[str, Any] = reply.document
    return document


def test_each_evidence_document_verifies_on_its_own(harness: NodeApiHarness) -> None:
    document = get_evidence(harness)
    assert document["total"] == 2
    decoded = [evidence_from_bytes(json.dumps(entry).encode()) for entry in document["evidence"]]
    assert decoded == FILES
    assert [verify_evidence_file(file, GENESIS).ok for file in decoded] == [True, True]


def test_oversized_evidence_list_is_paged_by_offset(
    harness: NodeApiHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = list(map(len, TEXTS))
    for bytes_max, count in ((sum(sizes), 2), (sum(sizes) - 1, 1), (1, 1)):
        monkeypatch.setattr(bounds, "EVIDENCE_BYTES_PER_ANSWER_MAX", bytes_max)
        document = get_evidence(harness)
        assert (len(document["evidence"]), document["total"]) == (count, 2)
    assert get_evidence(harness, "?from=1")["evidence"] == [json.loads(TEXTS[1])]
    assert get_evidence(harness, "?from=2") == {"evidence": [], "total": 2}


def test_negative_offset_returns_400(harness: NodeApiHarness) -> None:
    assert get_evidence(harness, "?from=-1", 400)["code"] == "BAD_REQUEST"
