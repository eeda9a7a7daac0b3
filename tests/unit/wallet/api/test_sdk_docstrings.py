"""The SDK reference is generated from docstrings, so public methods must document their API."""

import builtins
import inspect
import re
from collections.abc import Callable
from importlib import import_module
from typing import Any

import pytest

import tallystick
from tallystick import testing, web3

CLASSES = (
    tallystick.Wallet,
    tallystick.BlockingWallet,
    tallystick.LocalSigner,
    tallystick.AppToken,
    tallystick.NetworkFile,
    testing.RunningNetwork,
    web3.Provider,
    web3.AsyncProvider,
)
FUNCTIONS = (
    tallystick.absence_from_bytes,
    tallystick.load_genesis,
    tallystick.receipt_from_bytes,
    tallystick.request_id,
    tallystick.verify_receipt,
    testing.running_network,
)
METHODS = {
    f"{kind.__name__}.{name}": method
    for kind in CLASSES
    for name, method in inspect.getmembers(kind, inspect.isroutine)
    if not name.startswith("_") and str(getattr(method, "__module__", "")).startswith("tallystick")
}
CALLABLES = METHODS | {each.__name__: each for each in FUNCTIONS}
WITHOUT_ERRORS = {"close", "forget_connections", "status"}
"""Wallet methods that raise nothing beyond what the class docstring describes."""
RAISING_METHODS = [
    name
    for name in METHODS
    if name.startswith(("Wallet.", "BlockingWallet.")) and name.split(".")[1] not in WITHOUT_ERRORS
]


def docstring_section(function: Callable[..., Any], title: str) -> str:
    """Return the body of a Google-style docstring section, or an empty string."""
    match = re.search(rf"^{title}:\n((?:    .*\n?)+)", inspect.getdoc(function) or "", re.MULTILINE)
    return match[1] if match else ""


def section_entries(function: Callable[..., Any], title: str) -> list[str]:
    return re.findall(r"^    (\w+): \S", docstring_section(function, title), re.MULTILINE)


@pytest.mark.parametrize("name", CALLABLES)
def test_public_function_documents_args_and_result(name: str) -> None:
    function = CALLABLES[name]
    signature = inspect.signature(function)
    assert inspect.getdoc(function)
    assert section_entries(function, "Args") == [
        parameter for parameter in signature.parameters if parameter != "self"
    ]
    assert bool(docstring_section(function, "Returns")) == (signature.return_annotation is not None)


@pytest.mark.parametrize("name", RAISING_METHODS)
def test_wallet_method_docstrings_list_only_existing_exceptions(name: str) -> None:
    errors = import_module("tallystick.errors")
    raised = section_entries(METHODS[name], "Raises")
    assert raised
    assert [
        error_name
        for error_name in raised
        if not (hasattr(errors, error_name) or hasattr(builtins, error_name))
    ] == []
