"""Runs the JavaScript verifier's modules in a Node.js subprocess, with one JSON line per request
and response.
"""

import base64
import json
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, TypeAlias

from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_from_json

SECONDS_MAX = 840

Short: TypeAlias = str | list[Any]
"""A short result: a refusal code, or [verified, name of the last check, its message]."""


class Other:
    """A client for the `batch.mjs` bundle. Each response is one JSON value."""

    def __init__(self, bundle: Path) -> None:
        self._bundle = bundle

    def ask(self, lines: Iterable[dict[str, Any]]) -> list[Any]:
        """Send the requests and return the responses in order. If the program crashes, fail the
        test with its error output.
        """
        asked = [json.dumps(line) for line in lines]
        run = subprocess.run(
            ["node", str(self._bundle)],
            input="\n".join(asked),
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
        assert run.returncode == 0, run.stderr[-2000:]
        answers = [json.loads(line) for line in run.stdout.splitlines()]
        assert len(answers) == len(asked)
        return answers

    def receipts(self, genesis: bytes, files: Iterable[bytes]) -> list[Any]:
        """Return the full verification result for each file."""
        return self.ask([about(genesis), *({"receipt": encoded(file)} for file in files)])[1:]

    def flips(self, genesis: bytes, file: bytes, flips: Sequence[tuple[int, int]]) -> list[Short]:
        """Return the short result for each copy of `file` with one (offset, byte) change
        applied.
        """
        line = {"receipt": encoded(file), "flips": flips}
        answers: list[Short] = self.ask([about(genesis), line])[1]
        return answers


def about(genesis: bytes) -> dict[str, str]:
    return {"genesis": encoded(genesis)}


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def ours(file: bytes, verifier: Verifier) -> Short:
    """Return the Python verifier's short result."""
    try:
        receipt = receipt_from_bytes(file)
    except Refused as refusal:
        return refusal.reason.code
    verdict = verifier.receipt(receipt)
    last = verdict.checks[-1]
    return [verdict.ok, last.name, last.sentence]


def ours_of(file: bytes, genesis: bytes) -> Short:
    """Return the Python verifier's short result for a genesis file that may itself be invalid."""
    try:
        verifier = Verifier(genesis_from_json(genesis))
    except Refused as refusal:
        return refusal.reason.code
    return ours(file, verifier)


def short(verdict: dict[str, Any]) -> Short:
    """Convert a full result of the JavaScript verifier to the short form."""
    if "refused" in verdict:
        code: str = verdict["refused"]["code"]
        return code
    last = verdict["checks"][-1]
    return [verdict["ok"], last["name"], last["sentence"]]
