"""Tests how an argument names a key."""

from pathlib import Path

import pytest

from tallystick.common.key_source import ExternalKey, parse_key_argument, parse_key_source


@pytest.mark.parametrize(
    "uri",
    ["command:sign --url https://keys.example/a/./b/", "pkcs11:token=a?module-path=//lib/p11.so"],
)
def test_uri_argument_keeps_its_slashes(uri):
    assert parse_key_source(parse_key_argument(uri)) == ExternalKey(uri)


def test_file_argument_is_an_ordinary_path():
    assert parse_key_source(parse_key_argument("keys/anna.json")) == Path("keys/anna.json")
