"""Every table of transaction types, in Python or JavaScript, has an entry for each type."""

import json
import re
from pathlib import Path

import pytest

from benches.costly_blocks import BUILDERS
from tallystick.contracts.execution_cost import EXTRA_COSTS
from tallystick.contracts.protocol_levels import LEVELS, NEWEST
from tallystick.contracts.state_machine import allowed_transaction_types
from tallystick.network.wire.eip712 import encode_type
from tallystick.network.wire.eip712_types import get_eip712_types
from tallystick.network.wire.transactions import KINDS, Envelope, RaiseLevel
from tallystick.network.wire.transactions.codec import ALL_KIND_NAMES, KIND_BY_NUMBER
from tallystick.network.wire.transactions.envelope import find_asset_code_error
from tallystick.services.books.web import formatting

ROOT = Path(__file__).resolve().parents[2]
KIND_BY_NAME = {name: KIND_BY_NUMBER[number] for number, name in ALL_KIND_NAMES.items()}
VECTORS = json.loads((ROOT / "tests/vectors/formats.json").read_text())


def find_in_javascript(file_name, pattern):
    text = (ROOT / "js/src" / file_name).read_text()
    return re.findall(pattern, text, re.MULTILINE)


def collect_subclasses(base):
    return {kind for child in base.__subclasses__() for kind in {child} | collect_subclasses(child)}


def list_javascript_schemas():
    entries = find_in_javascript("kinds.js", r'^  ([A-Z_]+): kind\((\d+), "(\w+)"')
    return {
        kind
        for name, number, class_name in entries
        if (kind := KIND_BY_NAME[name]) is KIND_BY_NUMBER[int(number)]
        and kind.__name__ == class_name
    }


def list_javascript_field_checks():
    """The schemas check asset codes, so only the other checks need a case."""
    trivial_checks = (Envelope.find_field_error, find_asset_code_error)
    cases = {KIND_BY_NAME[name] for name in find_in_javascript("fields.js", r'case "(\w+)":')}
    return cases ^ {kind for kind in KINDS if kind.find_field_error in trivial_checks}


def list_pinned_type_strings():
    text = json.dumps(VECTORS)
    return {
        kind for kind in KINDS if f'"{encode_type(kind.__name__, get_eip712_types(kind))}"' in text
    }


TABLES = {
    "classes with a type number": lambda: {
        kind
        for kind in collect_subclasses(Envelope)
        if kind.__struct_config__.tag and kind.__module__.startswith("tallystick.")
    },
    "contracts of the newest level": lambda: {
        RaiseLevel,
        *allowed_transaction_types(LEVELS[NEWEST]),
    },
    "execution_cost.EXTRA_COSTS": lambda: set(EXTRA_COSTS),
    "benches.costly_blocks.BUILDERS": lambda: {RaiseLevel, *BUILDERS},
    "books.web.formatting.KINDS": lambda: {KIND_BY_NUMBER[number] for number in formatting.KINDS},
    "type strings in formats.json": list_pinned_type_strings,
    "js/src/kinds.js": list_javascript_schemas,
    "js/src/fields.js": list_javascript_field_checks,
}


@pytest.mark.parametrize("table", TABLES)
def test_table_lists_every_transaction_type(table):
    assert TABLES[table]() == set(KINDS)
