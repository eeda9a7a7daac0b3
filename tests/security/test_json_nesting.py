"""Deeply nested JSON from a malicious node or key file is refused before it can overflow the
decoder's C stack.
"""

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from tallystick.wallet.errors import BadKeystore, Untrusted
from tallystick.wallet.keys import keystore
from tallystick.wallet.transport import responses
from tallystick.wallet.transport.endpoints import HttpAnswer
from tallystick.wallet.transport.responses import (
    BRACKETS_MAX,
    StatusAnswer,
    SubmitResponse,
    read_bulk,
    read_json,
)

_RAISED_LIMIT_SCRIPT = """
import sys
from pathlib import Path
from tallystick.wallet.transport.responses import SubmitResponse, error_from_http_response, read_bulk, read_json
from tallystick.wallet.transport.endpoints import HttpAnswer
from tallystick.wallet.errors import BadKeystore, Untrusted
from tallystick.wallet.keys.keystore import load
sys.setrecursionlimit(1_000_000)  # what an app's libraries may do
deep = 400_000
receipt = HttpAnswer("n", 200, "application/json", b'{"results":[{"state":"final","receipt":{"a":' + b"[" * deep)
for read in (lambda: read_json(receipt, SubmitResponse), lambda: read_json(receipt, dict),
             lambda: read_bulk(HttpAnswer("n", 200, "application/msgpack", b"\\x93\\x90\\x90" + b"\\x91" * deep))):
    try:
        read()
    except Untrusted:
        continue
    raise SystemExit("believed")
error_from_http_response(HttpAnswer("n", 500, "application/json", b'{"x":' + b"[" * deep))
try:
    load(Path(sys.argv[1]))
except BadKeystore:
    print("refused")
"""


def _json_response(body: bytes) -> HttpAnswer:
    return HttpAnswer("n", 200, "application/json", body)


def test_deep_nesting_is_refused_with_raised_recursion_limit(
    tmp_path: Path,
) -> None:
    file = tmp_path / "key.json"
    file.write_bytes(b'{"a":' + b"[" * (keystore.FILE_BYTES_MAX - 5))
    completed = subprocess.run(
        [sys.executable, "-c", _RAISED_LIMIT_SCRIPT, str(file)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (completed.returncode, completed.stdout.strip()) == (0, "refused"), completed.stderr


def test_opening_keystore_keeps_recursion_limit() -> None:
    script = (
        "import sys; from tallystick.wallet.keys import keystore; before = sys.getrecursionlimit();"
        "keystore.decrypt(keystore.encrypt(bytes(31) + b'\\1', 'pw', fast=True), 'pw');"
        "assert 'py_ecc' in sys.modules; print(before == sys.getrecursionlimit())"
    )
    completed = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert completed.stdout.strip() == "True"


def test_response_is_limited_in_depth_and_not_in_length() -> None:
    long = _json_response(
        b'{"results":[],"news":' + msgspec.json.encode([[]] * BRACKETS_MAX) + b"}"
    )
    assert read_json(long, SubmitResponse).results == ()
    deep = _json_response(
        b'{"results":[],"news":' + b"[" * BRACKETS_MAX + b"]" * BRACKETS_MAX + b"}"
    )
    with pytest.raises(Untrusted, match="nested brackets"):
        read_json(deep, SubmitResponse)


def test_keystore_with_too_many_brackets_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "key.json"
    file.write_bytes(msgspec.json.encode({"a": [[] for _ in range(keystore.BRACKETS_MAX - 2)]}))
    assert keystore.load(file)
    file.write_bytes(msgspec.json.encode({"a": [[] for _ in range(keystore.BRACKETS_MAX - 1)]}))
    with pytest.raises(BadKeystore):
        keystore.load(file)


def test_bulk_response_rejects_extra_fields() -> None:
    extra_element = msgspec.msgpack.encode(([], [], []))
    with pytest.raises(Untrusted):
        read_bulk(HttpAnswer("n", 200, "application/msgpack", extra_element))
    extra_column = msgspec.msgpack.encode(([[1, b"", 0, 0, 0, 0]], []))
    with pytest.raises(Untrusted):
        read_bulk(HttpAnswer("n", 200, "application/msgpack", extra_column))


def test_json_response_ignores_unknown_fields() -> None:
    with pytest.raises(Untrusted, match="missing required"):
        read_json(_json_response(b'{"news":[1]}'), StatusAnswer)
    assert (
        responses.read_json(_json_response(b'{"results":[],"news":1}'), SubmitResponse).results
        == ()
    )
