"""Reusable groups of command options, each declared as the parameters of a function that combines
them into one value.

    def _reader(network: Network = HERE, name: As = "") -> Who: ...
    Reader = Annotated[Who, Group(_reader)]

    @app.command()
    @grouped
    def status(reader: Reader, json: Json = False) -> None: ...

On the command line, `status` then accepts --network, --as and --json. The groups themselves are
defined in `options` and `submission`.
"""

from collections.abc import Callable
from functools import wraps
from inspect import Parameter, Signature, signature
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Group(Generic[T]):
    """Annotation that marks a command parameter as a group of command-line options.

    Each parameter of the factory function `make` becomes an option, and the command receives the
    function's result. Groups can be nested.
    """

    def __init__(self, make: Callable[..., T]) -> None:
        self.make = grouped(make)


def grouped(command: Callable[..., T]) -> Callable[..., T]:
    """Decorate a command so that Typer sees each option group as individual options. The result
    accepts keyword arguments only.
    """
    own = signature(command, eval_str=True).parameters.values()
    makers = {each.name: _maker(each) for each in own}
    groups = {name: make for name, make in makers.items() if make is not None}
    flat: list[Parameter] = []
    for each in own:
        make = groups.get(each.name)
        flat += [each] if make is None else signature(make).parameters.values()

    @wraps(command)
    def with_options(**given: Any) -> T:
        for name, make in groups.items():
            given[name] = make(**{each: given.pop(each) for each in signature(make).parameters})
        return command(**given)

    by_name = [each.replace(kind=Parameter.KEYWORD_ONLY) for each in flat]
    with_options.__signature__ = Signature(by_name)  # type: ignore[attr-defined]
    with_options.__annotations__ = {each.name: each.annotation for each in flat}
    return with_options


def _maker(parameter: Parameter) -> Callable[..., Any] | None:
    """Return the factory function of an option group parameter, or None for an ordinary
    parameter.
    """
    marks = getattr(parameter.annotation, "__metadata__", ())
    return next((each.make for each in marks if isinstance(each, Group)), None)
