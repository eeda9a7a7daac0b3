"""Alters one field of a message. The fields and their possible values come from the message's
type, so a new field is altered without any change here.

A new value is a boundary of the field's type, a neighbour of the old value, or a value taken from
another field or another message. Borrowed values matter most, because they pass the checks that a
random hash fails.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from random import Random
from typing import Any

from msgspec import Struct, inspect
from msgspec.structs import replace

from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.node.core.ledger.block_data import BLOCK_DATA

NESTED_CODECS: tuple[Codec, ...] = (BLOCK_DATA,)
"""Encodings that messages carry as bytes. Any bytes that one of them decodes are altered field by
field too.
"""


@dataclass(frozen=True, slots=True)
class Site:
    """One value inside a message."""

    label: str
    """`Struct.field`. The items of a list have the label of the list."""
    value: Any
    info: inspect.Type
    rebuild: Callable[[Any], Any]
    """Returns the whole message with this value replaced."""


@cache
def list_fields(struct_type: type) -> tuple[inspect.Field, ...]:
    return inspect.type_info(struct_type).fields


def iter_sites(message: Struct, rebuild: Callable[[Any], Any] = lambda new: new) -> Iterator[Site]:
    """Yield every value in a message, at any depth."""
    for field in list_fields(type(message)):
        yield from _iter_value_sites(
            Site(
                f"{type(message).__name__}.{field.name}",
                getattr(message, field.name),
                field.type,
                lambda new, name=field.name: rebuild(replace(message, **{name: new})),
            )
        )


def _iter_value_sites(site: Site) -> Iterator[Site]:
    yield site
    value = site.value
    if isinstance(value, Struct):
        yield from iter_sites(value, site.rebuild)
    elif isinstance(value, tuple):
        info = _without_none(site.info)
        for index, item in enumerate(value):
            is_record = isinstance(info, inspect.TupleType)
            yield from _iter_value_sites(
                Site(
                    site.label,
                    item,
                    info.item_types[index] if is_record else info.item_type,
                    lambda new, at=index: site.rebuild((*value[:at], new, *value[at + 1 :])),
                )
            )
    elif isinstance(value, bytes) and len(value) > 64:
        for codec in NESTED_CODECS:
            try:
                nested = codec.decode(value)
            except Refused:
                continue
            yield from iter_sites(nested, lambda new, codec=codec: site.rebuild(codec.encode(new)))


def _without_none(info: inspect.Type) -> inspect.Type:
    if isinstance(info, inspect.UnionType):
        return next(member for member in info.types if not isinstance(member, inspect.NoneType))
    return info


class Falsifier:
    """Draws false values, partly from the genuine messages in `examples`."""

    def __init__(self, rng: Random, examples: Iterable[Struct] = ()) -> None:
        self.rng = rng
        self._example_sites = [site for example in examples for site in iter_sites(example)]

    def choose_label(self, message: Struct) -> str | None:
        """Return one of the message's fields, or None if it has none."""
        labels = sorted({site.label for site in iter_sites(message)})
        return self.rng.choice(labels) if labels else None

    def alter_field(self, message: Struct, label: str) -> Any:
        """Return the message with another value in one occurrence of the field `label`."""
        sites = list(iter_sites(message))
        site = self.rng.choice([site for site in sites if site.label == label])
        for _ in range(8):
            value = self._draw_value(site, sites)
            if value != site.value:
                break
        return site.rebuild(value)

    def invent(self, info: inspect.Type, label: str = "") -> Any:
        """Return a value of a type, made of the examples' values where they have the same field."""
        rng = self.rng
        name = label.partition(".")[2]
        is_optional = isinstance(info, inspect.UnionType)
        namesakes = [
            site.value
            for site in self._example_sites
            if site.label.endswith(f".{name}") and site.info == info
        ]
        if namesakes and rng.random() < 0.9:
            return rng.choice(namesakes)
        if is_optional and rng.random() < 0.3:
            return None
        match info := _without_none(info):
            case inspect.StructType():
                prefix = info.cls.__name__
                fields = {f.name: self.invent(f.type, f"{prefix}.{f.name}") for f in info.fields}
                return info.cls(**fields)
            case inspect.VarTupleType():
                count = max(info.min_length or 0, rng.randrange(3))
                return tuple(self.invent(info.item_type, label) for _ in range(count))
            case inspect.TupleType():
                return tuple(self.invent(item_type, label) for item_type in info.item_types)
            case inspect.EnumType():
                return rng.choice(list(info.cls))
            case inspect.BoolType():
                return rng.random() < 0.5
            case inspect.IntType():
                return min(_max_int(info), (info.ge or 0) + rng.randrange(4))
            case inspect.BytesType():
                return rng.randbytes(info.min_length or 32)
            case inspect.StrType():
                return rng.choice("xyz") * (info.min_length or 1)
        raise TypeError(f"the simulator cannot make a value of {info}")

    def _draw_value(self, site: Site, siblings: list[Site]) -> Any:
        rng, value, info = self.rng, site.value, _without_none(site.info)
        if value is None or isinstance(info, inspect.EnumType | inspect.StrType):
            return self.invent(info, site.label)
        if isinstance(site.info, inspect.UnionType) and rng.random() < 0.3:
            return None
        if rng.random() < 0.5:
            donors = [
                donor
                for donor in rng.choice((siblings, self._example_sites))
                if _fits(donor, site) and donor.value != value
            ]
            namesakes = [donor for donor in donors if donor.label == site.label]
            if donors:
                return rng.choice(rng.choice((namesakes or donors, donors))).value
        match value:
            case bool():
                return not value
            case int():
                return max(0, rng.choice((value - 1, value + 1, value + 3, 0, _max_int(info))))
            case bytes() if info.min_length and info.min_length == info.max_length:
                return rng.choice((bytes(len(value)), rng.randbytes(len(value))))
            case bytes():
                words = tuple(value[at : at + 32] for at in range(0, len(value), 32))
                return b"".join(self._rearrange(words, rng.randbytes(32)))
            case tuple() if isinstance(info, inspect.VarTupleType):
                return self._rearrange(value, self.invent(info.item_type, site.label))
        return self.invent(info)

    def _rearrange(self, items: tuple, extra: Any) -> tuple:
        """Return the items with some omitted, repeated, reordered or replaced."""
        at = self.rng.randrange(len(items) + 1)
        omitted = (*items[:at], *items[at + 1 :]), items[:-1], ()
        return self.rng.choice(
            (*omitted, (*items, *items[-1:]), items[::-1], (*items, extra), (*items[:at], extra))
        )


def _max_int(info: inspect.IntType) -> int:
    if info.lt is not None:
        return info.lt - 1
    return 2**63 - 1 if info.le is None else info.le


def _fits(donor: Site, site: Site) -> bool:
    """Return whether the donor's value is plausible in the other field."""
    value, info = donor.value, _without_none(site.info)
    if type(value) is not type(site.value):
        return False
    if isinstance(value, bytes):
        return (info.min_length or 0) <= len(value) <= (info.max_length or len(value))
    return not isinstance(value, tuple) or (donor.label == site.label and donor.info == site.info)
