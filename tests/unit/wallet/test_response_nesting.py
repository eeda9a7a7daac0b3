"""The limit on a JSON response applies to its depth, and not to its length."""

import json
from types import SimpleNamespace

import pytest

from tallystick.wallet.errors import Untrusted
from tallystick.wallet.transport.responses import BRACKETS_MAX, read_json


def read(body):
    return read_json(SimpleNamespace(status=200, node="books", body=body), list)


def test_longest_list_of_web3_logs_is_read():
    logs = [{"topics": ["[{"]}] * 10_000
    assert read(json.dumps(logs).encode()) == logs


@pytest.mark.parametrize("level", [b"[", b'{"}":', b'["]",', b'["\\"]",', b'["\\\\",'])
def test_strings_cannot_hide_deep_nesting(level):
    with pytest.raises(Untrusted, match="nested brackets"):
        read(level * (BRACKETS_MAX + 1))
