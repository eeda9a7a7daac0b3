"""Options that several commands take are written once, as the parameters of a function that makes one value of them.

    def _reader(network: Network = HERE, name: As = "") -> Who: ...

    Reader = Annotated[Who, Group(_reader)]

    @app.command()
    @grouped
    def status(reader: Reader, json: Json = False) -> None: ...

On the command line `status` has --network, --as and --json. Which options there are is not said here (`options`, `submission`).
"""

from collections.abc import Callable
from functools import wraps
from inspect import Parameter, Signature, signature
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Group(Generic[T]):
    """Marks the type of a parameter that stands for all parameters of `make`; `make` may have such parameters itself."""

    def __init__(self, make: Callable[..., T]) -> None:
        self.make = grouped(make)


def grouped(command: Callable[..., T]) -> Callable[..., T]:
    """The same function with each group's options in the place of its parameter, as typer reads them. To be called by name only."""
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
    """What makes the parameter's value, None if it is an ordinary one."""
    marks = getattr(parameter.annotation, "__metadata__", ())
    return next((each.make for each in marks if isinstance(each, Group)), None)
