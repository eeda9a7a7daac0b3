"""Derives the pydantic model of a response, and so its OpenAPI schema, from the msgspec struct that
encodes the response. Encoding a struct is about ten times faster than dumping a model.
"""

import inspect
import operator
from collections.abc import Callable
from dataclasses import is_dataclass
from functools import cache, reduce
from types import UnionType
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

from msgspec import Struct, UnsetType, structs
from pydantic import Field, StringConstraints, create_model

from tallystick.server.http.schemas import Model

M = TypeVar("M", bound=Model)


def optional_field() -> Any:
    """Declare a field that is absent from the JSON unless it has a value."""
    return Field(default=None, exclude_if=lambda value: value is None)


@cache
def derive_model(declaration: type) -> type[Model]:
    """Return the model with the name, docstring and fields of a struct or dataclass.

    A field is required unless it can be `UNSET`, or the struct omits its default.
    """
    fields: dict[str, Any] = {}
    omitted = set()
    if issubclass(declaration, Struct) and declaration.__struct_config__.omit_defaults:
        omitted = {field.name for field in structs.fields(declaration) if not field.required}
    for name, annotation in get_type_hints(declaration, include_extras=True).items():
        if name.startswith("_"):
            continue
        is_optional = name in omitted or UnsetType in get_args(annotation)
        field_type = _convert_type(annotation)
        default = optional_field() if is_optional else ...  # an ellipsis marks a required field
        fields[name] = (field_type, default)
    return create_model(
        declaration.__name__,
        __base__=Model,
        __module__=declaration.__module__,
        __doc__=inspect.getdoc(declaration),
        **fields,
    )


def derived_from(declaration: type) -> Callable[[type[M]], type[M]]:
    """Replace an empty class with `derive_model(declaration)`. Unlike the result of a call, a class
    is valid in the annotations of other models.
    """
    model: Any = derive_model(declaration)
    return lambda _: model


def _convert_type(annotation: Any) -> Any:
    """Return the pydantic equivalent of a msgspec type. Only patterns and choices are kept."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        base, *constraints = arguments
        for constraint in constraints:
            if constraint.extra:
                return Literal[constraint.extra["choices"]]
            if constraint.pattern:
                return Annotated[base, StringConstraints(pattern=constraint.pattern)]
        return base
    if origin in (Union, UnionType):
        return reduce(operator.or_, map(_convert_type, arguments))
    if origin in (list, tuple):
        return list[_convert_type(arguments[0])]  # type: ignore[misc]
    if annotation is UnsetType:
        return None
    if inspect.isclass(annotation) and (issubclass(annotation, Struct) or is_dataclass(annotation)):
        return derive_model(annotation)
    return annotation
