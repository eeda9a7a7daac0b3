"""Type checkers narrow an outcome by its truth value, `paid` and `reserved`."""

import subprocess
import sys
from pathlib import Path

import pytest

import verifier
from stage_plans import MYPY_CACHES

PYTHON_PROGRAM = """
# mypy: warn-unreachable
from typing import assert_type

from tallystick.outcomes import (
    Accepted, Expired, Interim, Outcome, Pending, Received, Rejected, Settled,
)

def by_truth(outcome: Outcome) -> None:
    if outcome:
        assert_type(outcome, Settled)
    else:
        assert_type(outcome, Rejected | Expired | Received | Accepted | Pending | Interim)
        assert_type(outcome.advice, str)

def by_paid(outcome: Outcome) -> None:
    if outcome.paid:
        assert_type(outcome, Settled)
    else:
        assert_type(outcome, Outcome)  # a void is `Settled`, and is not paid

def by_reserved(outcome: Outcome) -> None:
    if outcome.reserved:
        assert_type(outcome, Interim)
    elif outcome.is_queued:
        assert_type(outcome, Interim)

def by_authorization(outcome: Outcome) -> None:
    if outcome.is_authorized:
        assert_type(outcome, Interim)

def without_a_test(outcome: Outcome) -> None:
    outcome.receipt  # type: ignore[union-attr]
"""

TYPESCRIPT_PROGRAM = """
import { verdictOf, type Interim, type Network, type Outcome } from "./index.js";

export async function pay(network: Network): Promise<Outcome | Interim> {
  const outcome = await network.pay("payee", "1.00", "USD", { mayWait: true });
  // @ts-expect-error: the outcome may be interim without a test
  outcome satisfies Outcome;
  if (outcome.paid) outcome satisfies Outcome;
  else if (outcome.reserved) outcome satisfies Interim;
  return outcome;
}

export function verify(proof: Uint8Array, genesis: Uint8Array): boolean[] {
  const { paid, reserved } = verdictOf(proof, genesis);
  return [paid, reserved];
}
"""


def check_types(*command: object) -> None:
    result = subprocess.run(
        list(map(str, command)), cwd=verifier.ROOT, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_mypy_narrows_outcomes(tmp_path: Path) -> None:
    cache = MYPY_CACHES / "examples"  # shared with test_guide_types.py
    options = "--strict", "--follow-imports=silent", "--cache-dir", cache
    check_types(sys.executable, "-m", "mypy", "--config-file=", *options, "-c", PYTHON_PROGRAM)


def test_typescript_narrows_outcomes(tmp_path: Path) -> None:
    if (reason := verifier.find_missing_requirement()) is not None:
        pytest.skip(reason)
    try:
        with verifier.build_lock():
            verifier.install_packages()
    except verifier.NotInstalled as error:
        pytest.skip(str(error))
    declarations = verifier.SOURCE / "package" / "index.d.ts"
    (tmp_path / declarations.name).write_bytes(declarations.read_bytes())
    (program := tmp_path / "program.ts").write_text(TYPESCRIPT_PROGRAM)
    compiler = verifier.SOURCE / "node_modules" / ".bin" / "tsc"
    check_types(compiler, "--strict", "--noEmit", "--lib", "es2022", "--target", "es2022", program)
