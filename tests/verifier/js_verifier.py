"""Runs the JavaScript verifier's modules in a Node.js subprocess, with one JSON line per request
and response.
"""

import base64
import json
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, TypeAlias

from localnet.waiting import TIMEOUT_S
from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_from_json

ShortResult: TypeAlias = str | list[Any]
"""A short result: a refusal code, or [verified, name of the last check, its message]."""


class JsVerifier:
    """A client for the `batch.mjs` bundle. Each response is one JSON value."""

    def __init__(self, bundle: Path) -> None:
        self._bundle = bundle

    def ask(self, requests: Iterable[dict[str, Any]]) -> list[Any]:
        """Send the requests and return the responses in order. If the program crashes, fail the
        test with its error output.
        """
        request_lines = [json.dumps(entry) for entry in requests]
        process = subprocess.run(
            ["node", str(self._bundle)],
            input="\n".join(request_lines),
            capture_output=True,
            text=True,
            timeout=7 * TIMEOUT_S,
            check=False,
        )
        assert process.returncode == 0, process.stderr[-2000:]
        responses = [json.loads(entry) for entry in process.stdout.splitlines()]
        assert len(responses) == len(request_lines)
        return responses

    def verify_files(self, genesis: bytes, files: Iterable[bytes]) -> list[Any]:
        """Return the full verification result for each file."""
        return self.ask(
            [genesis_request(genesis), *({"receipt": encode_base64(file)} for file in files)]
        )[1:]

    def verify_flips(
        self, genesis: bytes, file: bytes, flips: Sequence[tuple[int, int]]
    ) -> list[ShortResult]:
        """Return the short result for each copy of `file` with one (offset, byte) change
        applied.
        """
        request = {"receipt": encode_base64(file), "flips": flips}
        results: list[ShortResult] = self.ask([genesis_request(genesis), request])[1]
        return results


def genesis_request(genesis: bytes) -> dict[str, str]:
    return {"genesis": encode_base64(genesis)}


def encode_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def verify_in_python(file: bytes, verifier: Verifier) -> ShortResult:
    """Return the Python verifier's short result."""
    try:
        receipt = receipt_from_bytes(file)
    except Refused as refusal:
        return refusal.reason.code
    verification = verifier.receipt(receipt)
    last_check = verification.checks[-1]
    return [verification.ok, last_check.name, last_check.sentence]


def verify_with_genesis(file: bytes, genesis: bytes) -> ShortResult:
    """Return the Python verifier's short result for a genesis file that may itself be invalid."""
    try:
        verifier = Verifier(genesis_from_json(genesis))
    except Refused as refusal:
        return refusal.reason.code
    return verify_in_python(file, verifier)


def to_short_result(verdict: dict[str, Any]) -> ShortResult:
    """Convert a full result of the JavaScript verifier to the short form."""
    if "refused" in verdict:
        code: str = verdict["refused"]["code"]
        return code
    last_check = verdict["checks"][-1]
    return [verdict["ok"], last_check["name"], last_check["sentence"]]
