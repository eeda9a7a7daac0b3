"""Tests that `network/DESIGN.md` says how each field of each message between nodes is checked."""

import re
from collections import Counter
from pathlib import Path

from msgspec import Struct, inspect

from tallystick.network.proofs.block_range import BlockRange, BlockRangeResponse
from tallystick.network.proofs.epoch_steps import EpochPage
from tallystick.network.proofs.feed_pages import FeedPage, SignedFeedSummary
from tallystick.network.proofs.id_statements import IdQuery, IdStatement, SignedResponse
from tallystick.network.proofs.incoming_findings import IncomingBatch
from tallystick.network.proofs.return_statements import ReturnQuery, ReturnStatement
from tallystick.network.transport.address_descriptor import AddressDescriptor
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.validator_survey import SurveyedNode
from tallystick.node.core.ledger.block_data import BlockData
from tallystick.node.maintenance.disaster.report import SignedReport
from tallystick.node.maintenance.id_history.entries import EntryRange
from tallystick.node.maintenance.id_history.keeper import RangeQuery
from tallystick.node.spare_activation import ActivationStatus
from tests.tidy.peer_messages import MESSAGES_BY_CHANNEL

DESIGN = Path(__file__).resolve().parents[2] / "network" / "DESIGN.md"
FEED_TYPES = (BlockRangeResponse, BlockRange, FeedPage, SignedFeedSummary, IncomingBatch, EpochPage)
FILE_TYPES = (SignedReport,)
REPORT_TYPES = (SurveyedNode, AddressDescriptor, ActivationStatus)
ID_TYPES = (
    IdQuery,
    IdStatement,
    SignedResponse,
    RangeQuery,
    EntryRange,
    ReturnQuery,
    ReturnStatement,
)
ROW = re.compile(r"^\| `([\w.]+)` \| (.+?) \| \S.* \|$", re.MULTILINE)


def collect_structs(info, structs):
    if isinstance(info, inspect.StructType):
        structs[info.cls] = [field.name for field in info.fields]
        parts = [field.type for field in info.fields]
    else:
        parts = [*getattr(info, "types", ()), *getattr(info, "item_types", ())]
        parts += [getattr(info, name, None) for name in ("item_type", "value_type", "type")]
    for part in filter(None, parts):
        collect_structs(part, structs)


def find_mismatches(root_types, text):
    """Return the fields without exactly one row, and the rows without a field."""
    structs = {}
    for root_type in root_types:
        collect_structs(inspect.type_info(root_type), structs)
    row_counts = Counter({(cls, name): 0 for cls, names in structs.items() for name in names})
    mismatches = []
    for qualified_name, fields in ROW.findall(text):
        package, _, name = qualified_name.rpartition(".")
        classes = [
            cls
            for cls in structs
            if cls.__name__ == name and package in ("", *cls.__module__.split("."))
        ]
        for field in re.findall(r"`(\w+)`", fields):
            if len(classes) == 1 and field in structs[classes[0]]:
                row_counts[classes[0], field] += 1
            else:
                mismatches.append(f"{qualified_name}.{field} is unknown or ambiguous")
    return mismatches + [
        f"{cls.__name__}.{field} has {count} rows"
        for (cls, field), count in row_counts.items()
        if count != 1
    ]


def test_every_message_field_has_one_row():
    peer_types = [kind for channel in Channel for kind in MESSAGES_BY_CHANNEL[channel]]
    root_types = (*peer_types, BlockData, *FEED_TYPES, *FILE_TYPES, *REPORT_TYPES, *ID_TYPES)
    assert find_mismatches(root_types, DESIGN.read_text("utf-8")) == []


def test_new_nested_field_and_stale_row_are_reported():
    class Inner(Struct):
        added: int

    class Outer(Struct):
        items: tuple[Inner, ...] | None

    assert find_mismatches([Outer], "| `Outer` | `items`, `removed` | Signed. |") == [
        "Outer.removed is unknown or ambiguous",
        "Inner.added has 0 rows",
    ]
