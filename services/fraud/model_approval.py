"""The signed log of model decisions: who trained each model, who approved it, and which model is
active.

Each decision includes the hash of the previous one, so decisions cannot be omitted, reordered or
replayed. A model becomes active when a person other than its author approves it. Until then it runs
in shadow mode alongside the active model. The signers' keys are configured in
`services.fraud.config`.

Each bank's monitoring rules have a log of the same format, in which a version of the rules takes
the place of a model (`monitoring.rule_store`). A `LogPolicy` holds the differences.
"""

import fcntl
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO, Final, Literal, Protocol

import msgspec
from msgspec import Struct

from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.keys import normalize_low_s, verify_spend_signature

LOG_FILE: Final = "decisions.jsonl"
BYTES_MAX: Final = 4 * 2**20
"""Maximum size of the decision log, enough for about 10,000 decisions."""
_TAG: Final = Tag(b"tallystick/fraud-model-decision")

DecisionKind = Literal["made", "approved", "back"]
FileOpener = Callable[[Path], BinaryIO]
"""Opens a file for reading, on the disk or in the database (`shared_files`)."""


def open_local_file(path: Path) -> BinaryIO:
    """Implement `FileOpener` for the disk."""
    return path.open("rb")


class LogPolicy(Struct, frozen=True):
    """What a decision log approves. The defaults describe the log of models."""

    noun: str = "model"
    authored: str = "trained"
    """The verb for what an author did, in the past tense."""
    signers: str = "[people]"
    """The table in fraud.toml that lists the signers."""
    has_fallback: bool = True
    """Whether the first approval can be rolled back. A rollback needs only one signature, so it
    must not be able to switch a control off.
    """


MODEL_LOG: Final = LogPolicy()


class SigningKey(Protocol):
    """A key that can sign decisions, such as a `wallet.keys.signers.LocalSigner`."""

    key: bytes

    def sign(self, digest: TxDigest) -> bytes: ...


class Decision(Struct, frozen=True, forbid_unknown_fields=True):
    """One signed entry in the decision log."""

    what: DecisionKind
    model: str
    """The model that the decision applies to. For a rollback ("back"), the model being
    deactivated.
    """
    by: str
    """The signer's name, as listed in fraud.toml."""
    before: str
    """SHA-256 of the previous line, or empty for the first line."""
    signature: str = ""

    @property
    def digest(self) -> TxDigest:
        """The digest that the signature covers."""
        signed_fields = (self.what, self.model, self.by, self.before)
        return TxDigest(_TAG.hash(msgspec.msgpack.encode(signed_fields)))


class ApprovalState(Struct, frozen=True):
    """The approval state of all models, derived from the decision log."""

    authors: Mapping[str, str] = {}
    """Maps each model to its author."""
    approved: tuple[str, ...] = ()
    """Approved models in order of activation. A rollback removes the last one."""
    shadow: str | None = None
    """The newest model that is awaiting approval."""
    last: str = ""
    """Hash of the last line of the log."""

    @property
    def active(self) -> str | None:
        """The name of the approved model that is in use. None if no model is approved, in which
        case the unsupervised online model scores payments.
        """
        return self.approved[-1] if self.approved else None


def read_approval_state(
    log_dir: Path,
    signer_keys: Mapping[str, bytes],
    trusted_until: str = "",
    policy: LogPolicy = MODEL_LOG,
) -> ApprovalState:
    """Verify the decision log and return the current approval state.

    `trusted_until` is the hash of a line up to which signatures are not re-verified, so that staff
    can leave and keys can be rotated. That hash commits to all earlier lines.

    Raises:
        OperationalError: A line has an invalid signature or breaks the approval rules. The message
            identifies the first such line.
    """
    return DecisionLogReader(log_dir, signer_keys, trusted_until, policy).read_state()


class DecisionLogReader:
    """Reads the decision log incrementally, verifying only the lines added since the last read."""

    def __init__(
        self,
        log_dir: Path,
        signer_keys: Mapping[str, bytes],
        trusted_until: str = "",
        policy: LogPolicy = MODEL_LOG,
        open_file: FileOpener = open_local_file,
    ) -> None:
        self._log_dir, self._signer_keys, self._trusted_until = log_dir, signer_keys, trusted_until
        self._policy, self._open_file = policy, open_file
        self._verified_lines: Sequence[bytes] = ()
        self._state = ApprovalState()

    def read_state(self) -> ApprovalState:
        """Read any new entries in the decision log, and return the current approval state of the
        models.

        Raises:
            OperationalError: The log is invalid, as in `read_approval_state`, or a previously read
                decision has changed or disappeared.
        """
        log_path = self._log_dir / LOG_FILE
        lines = _read_log_lines(log_path, self._open_file)
        verified_count = len(self._verified_lines)
        if list(lines[:verified_count]) != list(self._verified_lines):
            raise OperationalError(
                f"{log_path}: a recorded decision to approve or roll back a "
                f"{self._policy.noun} was modified or removed"
            )
        hashes = [sha256(line).hexdigest() for line in lines[verified_count:]]
        state = self._state
        if self._trusted_until and not verified_count and self._trusted_until not in hashes:
            raise OperationalError(
                "trusted_until in fraud.toml does not match any decision in the "
                f"{self._policy.noun} approval log {log_path}: the value is mistyped, "
                "or decisions were removed from the log"
            )
        trusted_count = 0
        if self._trusted_until in hashes:
            trusted_count = hashes.index(self._trusted_until) + 1
        for index, line in enumerate(lines[verified_count:]):
            location = f"{log_path}, line {verified_count + index + 1}"
            check_signature = index >= trusted_count
            decision = self._parse_and_verify(line, state.last, check_signature, location)
            state = _apply_decision(state, decision, hashes[index], self._policy)
        self._verified_lines = lines
        self._state = state
        return state

    def _parse_and_verify(
        self, line: bytes, previous_hash: str, check_signature: bool, location: str
    ) -> Decision:
        """Parse a log line, and check that it follows `previous_hash` and is validly signed."""
        try:
            decision = msgspec.json.decode(line, type=Decision)
            signature = bytes.fromhex(decision.signature)
        except (msgspec.DecodeError, ValueError) as error:
            raise OperationalError(f"{location}: {error}") from None
        key = self._signer_keys.get(decision.by)
        is_signed = not check_signature or (
            key is not None and verify_spend_signature(key, decision.digest, signature)
        )
        message = f"{location}: no valid signature by {decision.by!r} for this position in the log"
        if decision.before != previous_hash:
            raise OperationalError(message)
        if not is_signed:
            reason = (
                "does not list that name" if key is None else "lists a different key for that name"
            )
            table = self._policy.signers
            raise OperationalError(
                f"{message}, or {table} in fraud.toml {reason}. Restart the service after editing "
                f"{table}. If a person has left or changed their key, set trusted_until"
            )
        return decision


def check_signer(signer_keys: Mapping[str, bytes], name: str, signer: SigningKey) -> None:
    """Raise `OperationalError` unless `signer` has the key that fraud.toml lists for `name`."""
    if signer_keys.get(name) != signer.key:
        listed_names = ", ".join(sorted(signer_keys)) or "nobody"
        raise OperationalError(
            f"the signing key is not the key of {name!r}; names listed in fraud.toml: {listed_names}"
        )


def record_decision(
    log_dir: Path,
    signer_keys: Mapping[str, bytes],
    kind: DecisionKind,
    model: str,
    signer_name: str,
    signer: SigningKey,
    trusted_until: str = "",
    policy: LogPolicy = MODEL_LOG,
) -> ApprovalState:
    """Sign a decision about a model, such as an approval or a rollback, append it to the decision
    log, and return the new approval state.

    Raises:
        OperationalError: The person named in `signer_name` is not allowed to make this decision.
    """
    check_signer(signer_keys, signer_name, signer)
    with _exclusive_lock(log_dir):
        old_state = read_approval_state(log_dir, signer_keys, trusted_until, policy)
        if kind == "back":
            model = old_state.active or ""
        draft = Decision(kind, model, signer_name, old_state.last)
        signature = normalize_low_s(signer.sign(draft.digest))
        decision = Decision(kind, model, signer_name, old_state.last, signature.hex())
        line = msgspec.json.encode(decision)
        new_state = _apply_decision(old_state, decision, sha256(line).hexdigest(), policy)
        # Write atomically: the service may read the file at any time, and a power failure must not
        # truncate it.
        lines = [*_read_log_lines(log_dir / LOG_FILE), line]
        write_output(log_dir / LOG_FILE, b"\n".join(lines) + b"\n")
        return new_state


def _apply_decision(
    state: ApprovalState, decision: Decision, line_hash: str, policy: LogPolicy
) -> ApprovalState:
    """Return the state after a decision. Raises `OperationalError` if it is not allowed."""
    authors = dict(state.authors)
    approved_models = state.approved
    shadow_model = state.shadow
    if decision.what == "made":
        authors.setdefault(decision.model, decision.by)
        if decision.model not in approved_models:
            shadow_model = decision.model
    elif decision.what == "approved":
        author = authors.get(decision.model)
        if author is None:
            raise OperationalError(
                f"{policy.noun} {decision.model!r} has no signed record of its author"
            )
        if author == decision.by:
            raise OperationalError(
                f"{decision.by} {policy.authored} this {policy.noun}, "
                "so a different person must approve it"
            )
        if decision.model != state.active:
            approved_models = (*approved_models, decision.model)
        if shadow_model == decision.model:
            shadow_model = None
    else:  # a rollback
        if not approved_models or decision.model != state.active:
            raise OperationalError(
                f"no {policy.noun} is approved, so there is nothing to roll back"
            )
        if len(approved_models) == 1 and not policy.has_fallback:
            raise OperationalError(
                f"there is no earlier {policy.noun} to roll back to; propose a new one and have "
                "a second person approve it"
            )
        approved_models = approved_models[:-1]
    return ApprovalState(authors, approved_models, shadow_model, line_hash)


def _read_log_lines(path: Path, open_file: FileOpener = open_local_file) -> Sequence[bytes]:
    try:
        with open_file(path) as file:
            content = file.read(BYTES_MAX + 1)
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    if len(content) > BYTES_MAX:
        raise OperationalError(f"{path} exceeds the limit of {BYTES_MAX} bytes")
    return content.splitlines()


@contextmanager
def _exclusive_lock(log_dir: Path) -> Iterator[None]:
    log_dir.mkdir(parents=True, exist_ok=True)
    with (log_dir / ".lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
