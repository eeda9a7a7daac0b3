"""Checks that the Python verifier stays one short file that depends only on proof and wire formats,
and that the JavaScript verifier stays in sync.

Running the JavaScript verifier (`js`) needs Node.js. These checks do not, and detect any struct or
reason code that it lacks, so a format change must update both verifiers.
"""

import ast
import json
import re
import sys
import tokenize
from pathlib import Path
from typing import Any

from msgspec import Struct

from tallystick.network.proofs import quorum_certificates, receipts, state_proof
from tallystick.network.proofs.cosignatures import Cosignature
from tallystick.network.proofs.expiry_windows import ClosedWindow, WindowsMark
from tallystick.network.proofs.non_inclusion import AbsenceProof, Neighbour, NonInclusionProof
from tallystick.network.proofs.state_proof import StateProof
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire import blocks, genesis, membership, transactions
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.network.wire.transactions.queues import BusinessDay

ROOT = Path(__file__).resolve().parent.parent.parent
VERIFIER = ROOT / "network/proofs/verifier.py"
JS_VERIFIER = ROOT / "js"
ALLOWED = (
    "tallystick.network.wire",
    "tallystick.network.proofs",
    "tallystick.common.errors",
    "tallystick.common.time_units",
)
LIBRARIES = {"msgspec", "coincurve", "cryptography", "nacl", "sha3", "py_arkworks_bls12381"}
"""Libraries for the encoding, secp256k1, Ed25519 and Keccak. BLS12-381 is needed only for the
genesis document.
"""


def read_imports(path: Path) -> set[str]:
    """Return the full name of every module that a file imports."""
    modules: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text("utf-8"))):
        if isinstance(node, ast.Import):
            modules |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            modules.add(node.module)
            modules |= {f"{node.module}.{alias.name}" for alias in node.names}
    return modules


def count_code_lines(path: Path) -> int:
    """Count the lines of code, excluding comments, docstrings and blank lines."""
    non_code_types = {
        tokenize.COMMENT,
        tokenize.NL,
        tokenize.NEWLINE,
        tokenize.INDENT,
        tokenize.DEDENT,
    }
    non_code_types |= {tokenize.ENCODING, tokenize.ENDMARKER}
    lines: set[int] = set()
    at_statement_start = True  # True at the start of a statement, where a string is a docstring
    with path.open("rb") as file:
        for token in tokenize.tokenize(file.readline):
            if token.type not in non_code_types and not (
                at_statement_start and token.type == tokenize.STRING
            ):
                lines |= set(range(token.start[0], token.end[0] + 1))
            if token.type not in {tokenize.COMMENT, tokenize.NL}:
                at_statement_start = token.type in non_code_types
    return len(lines)


def test_verifier_is_short_and_imports_only_wire_and_proofs() -> None:
    assert count_code_lines(VERIFIER) < 400
    project_imports = {name for name in read_imports(VERIFIER) if name.startswith("tallystick")}
    assert project_imports
    assert [name for name in sorted(project_imports) if not name.startswith(ALLOWED)] == []


def test_verifier_transitive_imports_are_restricted() -> None:
    """The verifier's transitive imports must be limited to the proofs and wire packages and a few
    libraries.
    """
    pending, seen, libraries = [VERIFIER], set[Path](), set[str]()
    while pending:
        path = pending.pop()
        if path in seen:
            continue
        seen.add(path)
        for name in read_imports(path):
            module_path = ROOT.joinpath(*name.split(".")[1:])
            if not name.startswith("tallystick."):
                libraries.add(name.split(".")[0])
            elif module_path.with_suffix(".py").is_file():
                assert name.startswith(ALLOWED), f"{path.name} imports {name}"
                pending.append(module_path.with_suffix(".py"))
            elif (module_path / "__init__.py").is_file():
                pending.append(module_path / "__init__.py")
    assert len(seen) > 15
    assert libraries - sys.stdlib_module_names - {"tallystick"} == LIBRARIES


def collect_structs() -> dict[str, type[Struct]]:
    """Return every struct in a genesis file or proof, keyed by its name in the JavaScript
    verifier.
    """
    js_names = {
        "MemberEntry": "Member",
        "SpareEntry": "Spare",
        "ParticipantEntry": "Participant",
        "AssetEntry": "Asset",
        "RuleEntry": "Rule",
    }
    struct_types: dict[str, type[Struct]] = {}

    def add_struct(type_: Any) -> None:
        if isinstance(type_, type) and issubclass(type_, Struct):
            struct_types[js_names.get(type_.__name__, type_.__name__)] = type_

    for module in (quorum_certificates, receipts, blocks, genesis, membership, transactions):
        for value in vars(module).values():
            add_struct(value)
    for type_ in (
        NonInclusionProof,
        AbsenceProof,
        Cosignature,
        Neighbour,
        ProvenRecord,
        StateProof,
        state_proof.Step,
        ClosedWindow,
        WindowsMark,
    ):
        add_struct(type_)
    for type_ in (LimitSet, LimitRow, BusinessDay):
        add_struct(type_)
    for name in ("Struct", "Envelope", "Bundle", "BundleItem", "Bundle2", "BundleItem2"):
        struct_types.pop(name, None)
    return struct_types


def read_js_fields() -> dict[str, list[str]]:
    """Return the fields of each `struct` and `kind`, parsed from the text of `shapes.js` and
    `kinds.js`.
    """
    text = "".join(
        (JS_VERIFIER / "src" / name).read_text("utf-8") for name in ("shapes.js", "kinds.js")
    )
    envelope_fields = transactions.Envelope.__struct_fields__
    fields_by_name: dict[str, list[str]] = {}
    calls = re.finditer(r'\b(struct|kind)\((?:\d+, )?"(\w+)", \{(.*?)\}\)[,;\n]', text, re.DOTALL)
    for form, name, body in (call.groups() for call in calls):
        while "(" in body:
            body = re.sub(r"\([^()]*\)", "", body)
        fields = [field.partition(":")[0].strip() for field in body.split(",") if field.strip()]
        fields_by_name[name] = (
            [*envelope_fields, *fields, "witnesses"] if form == "kind" else fields
        )
    return fields_by_name


def test_js_verifier_defines_every_field() -> None:
    js_fields = read_js_fields()
    python_fields = {
        name: list(type_.__struct_fields__) for name, type_ in collect_structs().items()
    }
    assert {name: js_fields.get(name) for name in python_fields} == python_fields


def test_js_verifier_defines_every_reason_code() -> None:
    text = (JS_VERIFIER / "src" / "reasons.js").read_text("utf-8")
    lines = re.findall(r"^  \[(\d+)n, (.*)\],$", text, re.MULTILINE)
    js_reasons = [(int(number), *json.loads(f"[{rest}]")) for number, rest in lines]
    expected = [
        (reason.number, reason.code, reason.on_ledger, reason.sentence) for reason in RejectReason
    ]
    assert js_reasons == expected


def test_js_dependencies_are_pinned_by_hash_without_urls() -> None:
    manifest = json.loads((JS_VERIFIER / "package.json").read_text("utf-8"))
    dependencies = manifest["dependencies"] | manifest["devDependencies"]
    assert all(re.fullmatch(r"\d+\.\d+\.\d+", version) for version in dependencies.values())
    packages = json.loads((JS_VERIFIER / "package-lock.json").read_text("utf-8"))["packages"]
    locked = {name: entry for name, entry in packages.items() if name}
    assert {f"node_modules/{name}" for name in dependencies} <= locked.keys()
    for name, entry in locked.items():
        assert entry["integrity"].startswith("sha512-"), name
        assert "resolved" not in entry, name


def test_js_verifier_files_stay_within_length_limit() -> None:
    sizes = {path.name: len(path.read_text().splitlines()) for path in JS_VERIFIER.glob("src/*.js")}
    assert len(sizes) > 15
    assert {name: size for name, size in sizes.items() if size > 300} == {}
