"""No codec's type allows unlimited nesting, with which a message could overflow the C stack."""

import ast
import gc
from importlib import import_module

import msgspec
import pytest
from msgspec import inspect

from tallystick.network.wire.codec import Codec
from tests.tidy.repository import PACKAGES, ROOT, read_tracked_texts


class RecursiveStruct(msgspec.Struct, array_like=True):
    child: "RecursiveStruct | None" = None


def has_finite_depth(info, ancestors=()):
    if isinstance(info, inspect.AnyType | inspect.RawType | inspect.CustomType):
        return False
    if any(info is ancestor for ancestor in ancestors):
        return False
    parts = [field.type for field in getattr(info, "fields", ())]
    parts += [*getattr(info, "types", ()), *getattr(info, "item_types", ())]
    parts += [getattr(info, name, None) for name in ("item_type", "key_type", "value_type", "type")]
    return all(has_finite_depth(part, (*ancestors, info)) for part in filter(None, parts))


def creates_codec(tree):
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    return any(ast.unparse(call.func).partition("[")[0].endswith("Codec") for call in calls)


@pytest.fixture(scope="module")
def codec_modules():
    return {
        ".".join(("tallystick", *path.relative_to(ROOT).with_suffix("").parts)): ast.parse(text)
        for path, text in read_tracked_texts()
        if path.suffix == ".py" and path.relative_to(ROOT).parts[0] in PACKAGES and "Codec" in text
    }


@pytest.mark.parametrize(
    "open_type", [object, msgspec.Raw, tuple[object, ...], dict[str, object], RecursiveStruct]
)
def test_unlimited_nesting_is_detected(open_type):
    assert not has_finite_depth(inspect.type_info(open_type))


def test_every_codec_is_created_on_import(codec_modules):
    """Otherwise the next test would miss it."""
    assert not [
        f"{name}.{node.name}"
        for name, tree in codec_modules.items()
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and node.name != "__init__"
        and creates_codec(node)
    ]


def test_every_codec_has_finite_depth(codec_modules):
    for name in codec_modules:
        import_module(name.removesuffix(".__init__"))
    gc.unfreeze()  # frozen objects are not listed
    codecs = [item for item in gc.get_objects() if issubclass(type(item), Codec)]
    types = {codec._decode.__self__.type for codec in codecs}
    assert len(types) > 100
    assert not [type_ for type_ in types if not has_finite_depth(inspect.type_info(type_))]
