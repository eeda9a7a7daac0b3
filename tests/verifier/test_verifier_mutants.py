"""Mutation tests showing that the published vectors detect a verifier with a missing check.

Each bug is injected into the JavaScript verifier and paired with the case that must detect it. The
bugs are likely implementation mistakes: relying on a library's signature rules, using doubles for
integers, and omitting a step that valid receipts never need.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import verifier
from tests.verifier.js_verifier import JsVerifier, encode_base64, genesis_request
from tests.verifier.published import (
    PUBLISHED,
    case_file_bytes,
    case_genesis_bytes,
    to_published_form,
)

MUTANTS = {
    "a-vote-is-checked-with-the-cofactor": (
        "keys.js",
        "return bytesEqual(Point.BASE.multiplyUnsafe(s).subtract(point.multiplyUnsafe(k)).toBytes(), R);",
        "return ed25519.verify(signature, message, key, { zip215: false });",
        "a vote that holds only with the cofactor",
    ),
    "a-key-of-small-order-may-vote": (
        "keys.js",
        "point.isSmallOrder() ? null : point",
        "point",
        "anybody's vote for a key of small order",
    ),
    "one-vote-counts-twice": (
        "members.js",
        "if (!isSorted)",
        "if (false)",
        "one member signs twice",
    ),
    "a-prepare-is-taken-for-a-commit": (
        "blocks.js",
        'certificate.phase === "COMMIT"',
        "true",
        "votes to prepare",
    ),
    "the-new-members-may-certify-the-block-that-names-them": (
        "blocks.js",
        "  checkCommitCertificate(certificate, header, network, members);",
        "",
        "the new members sign themselves in",
    ),
    "an-epoch-reaches-back": (
        "verify.js",
        'assertProof(block.header.height > previousEndHeight, "the block is older than its epoch");',
        "",
        "a block that is older than its epoch",
    ),
    "a-payment-that-waits-is-taken-for-final": (
        "verify.js",
        "INTERIM_REASONS.has(status) ? EXIT_INTERIM : EXIT_VERIFIED",
        "EXIT_VERIFIED",
        "a payment waits for money",
    ),
    "numbers-are-doubles": (
        "json.js",
        "BigInt(match[0])",
        "BigInt(Number(match[0]))",
        "numbers that no double holds",
    ),
    "the-text-is-not-compared": (
        "document.js",
        "if (`${stringifyJson(serialized, 2)}\\n` !== decodeUtf8(data))",
        "if (false)",
        "two spaces after a colon",
    ),
}


def bundle_verifier(source: Path, folder: Path) -> Path:
    """Bundle the modules in `source` into a single file for Node.js."""
    target = folder / "batch.mjs"
    esbuild = str(verifier.SOURCE / "node_modules" / ".bin" / "esbuild")
    options = ("--bundle", "--platform=node", "--format=esm", "--log-level=error")
    subprocess.run(
        [esbuild, str(source / "batch.js"), *options, f"--outfile={target}"],
        env=os.environ | {"NODE_PATH": str(verifier.SOURCE / "node_modules")},
        check=True,
    )
    return target


@pytest.mark.parametrize(("file", "found", "put", "case"), MUTANTS.values(), ids=MUTANTS)
@pytest.mark.usefixtures("js_verifier")
def test_published_vectors_detect_verifier_with_missing_check(
    tmp_path: Path, file: str, found: str, put: str, case: str
) -> None:
    source = tmp_path / "src"
    shutil.copytree(verifier.SOURCE / "src", source)
    text = (source / file).read_text("utf-8")
    assert text.count(found) == 1
    (source / file).write_text(text.replace(found, put), "utf-8")
    vector = next(candidate for candidate in PUBLISHED["receipts"] if candidate["name"] == case)
    mutant = JsVerifier(bundle_verifier(source, tmp_path))
    _, verdict = mutant.ask(
        [
            genesis_request(case_genesis_bytes(vector)),
            {"receipt": encode_base64(case_file_bytes(vector))},
        ]
    )
    assert to_published_form(verdict) != vector["expect"]
