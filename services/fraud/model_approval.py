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
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Final, Literal, Protocol

import msgspec
from msgspec import Struct

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.keys import low_s, verify_spend

FILE: Final = "decisions.jsonl"
BYTES_MAX: Final = 4 * 2**20
"""Maximum size of the decision log, enough for about 10,000 decisions."""
_TAG: Final = Tag(b"tallystick/fraud-model-decision")

DecisionKind = Literal["made", "approved", "back"]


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


class Key(Protocol):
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
        said = (self.what, self.model, self.by, self.before)
        return TxDigest(_TAG.hash(msgspec.msgpack.encode(said)))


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
    def running(self) -> str | None:
        """The name of the approved model that is in use. None if no model is approved, in which
        case the unsupervised online model scores payments.
        """
        return self.approved[-1] if self.approved else None


def read_approval_state(
    models: Path, people: Mapping[str, bytes], trusted: str = "", policy: LogPolicy = MODEL_LOG
) -> ApprovalState:
    """Verify the decision log and return the current approval state.

    `trusted` is the hash of a line up to which signatures are not re-verified, so that staff can
    leave and keys can be rotated. That hash commits to all earlier lines.

    Raises:
        OperationalError: A line has an invalid signature or breaks the approval rules. The message
            identifies the first such line.
    """
    return DecisionLogReader(models, people, trusted, policy).now()


class DecisionLogReader:
    """Reads the decision log incrementally, verifying only the lines added since the last read."""

    def __init__(
        self,
        models: Path,
        people: Mapping[str, bytes],
        trusted: str = "",
        policy: LogPolicy = MODEL_LOG,
    ) -> None:
        self._models, self._people, self._trusted = models, people, trusted
        self._policy = policy
        self._read: Sequence[bytes] = ()
        self._now = ApprovalState()

    def now(self) -> ApprovalState:
        """Read any new entries in the decision log, and return the current approval state of the
        models.

        Raises:
            OperationalError: The log is invalid, as in `read_approval_state`, or a previously read
                decision has changed or disappeared.
        """
        lines, known = _lines(self._models / FILE), len(self._read)
        if list(lines[:known]) != list(self._read):
            raise OperationalError(
                f"{self._models / FILE}: a recorded decision to approve or roll back a "
                f"{self._policy.noun} was modified or removed"
            )
        hashes, now = [sha256(line).hexdigest() for line in lines[known:]], self._now
        if self._trusted and not known and self._trusted not in hashes:
            raise OperationalError(
                "trusted_until in fraud.toml does not match any decision in the "
                f"{self._policy.noun} approval log {self._models / FILE}: the value is mistyped, "
                "or decisions were removed from the log"
            )
        first_checked = hashes.index(self._trusted) + 1 if self._trusted in hashes else 0
        for at, line in enumerate(lines[known:]):
            where = f"{self._models / FILE}, line {known + at + 1}"
            decision = self._decision(line, now.last, at >= first_checked, where)
            now = _apply_decision(now, decision, hashes[at], self._policy)
        self._read, self._now = lines, now
        return now

    def _decision(self, line: bytes, before: str, is_checked: bool, where: str) -> Decision:
        try:
            decision = msgspec.json.decode(line, type=Decision)
            signature = bytes.fromhex(decision.signature)
        except (msgspec.DecodeError, ValueError) as error:
            raise OperationalError(f"{where}: {error}") from None
        key = self._people.get(decision.by)
        is_signed = not is_checked or (
            key is not None and verify_spend(key, decision.digest, signature)
        )
        fault = f"{where}: no valid signature by {decision.by!r} for this position in the log"
        if decision.before != before:
            raise OperationalError(fault)
        if not is_signed:
            why = (
                "does not list that name" if key is None else "lists a different key for that name"
            )
            table = self._policy.signers
            raise OperationalError(
                f"{fault}, or {table} in fraud.toml {why}. Restart the service after editing "
                f"{table}. If a person has left or changed their key, set trusted_until"
            )
        return decision


def check_signer(people: Mapping[str, bytes], name: str, signer: Key) -> None:
    """Raise `OperationalError` unless `signer` has the key that fraud.toml lists for `name`."""
    if people.get(name) != signer.key:
        known = ", ".join(sorted(people)) or "nobody"
        raise OperationalError(
            f"the signing key is not the key of {name!r}; names listed in fraud.toml: {known}"
        )


def decide(
    models: Path,
    people: Mapping[str, bytes],
    what: DecisionKind,
    model: str,
    by: str,
    signer: Key,
    trusted: str = "",
    policy: LogPolicy = MODEL_LOG,
) -> ApprovalState:
    """Sign a decision about a model, such as an approval or a rollback, append it to the decision
    log, and return the new approval state.

    Raises:
        OperationalError: The person named in `by` is not allowed to make this decision.
    """
    check_signer(people, by, signer)
    with _exclusive_lock(models):
        before = read_approval_state(models, people, trusted, policy)
        if what == "back":
            model = before.running or ""
        draft = Decision(what, model, by, before.last)
        signed = Decision(what, model, by, before.last, low_s(signer.sign(draft.digest)).hex())
        line = msgspec.json.encode(signed)
        after = _apply_decision(before, signed, sha256(line).hexdigest(), policy)
        # Write atomically: the service may read the file at any time, and a power failure must not
        # truncate it.
        write_output(models / FILE, b"\n".join((*_lines(models / FILE), line, b"")))
        return after


def _apply_decision(
    now: ApprovalState, said: Decision, line: str, policy: LogPolicy
) -> ApprovalState:
    authors, approved, shadow = dict(now.authors), now.approved, now.shadow
    if said.what == "made":
        authors.setdefault(said.model, said.by)
        shadow = shadow if said.model in approved else said.model
    elif said.what == "approved":
        author = authors.get(said.model)
        if author is None:
            raise OperationalError(
                f"{policy.noun} {said.model!r} has no signed record of its author"
            )
        if author == said.by:
            raise OperationalError(
                f"{said.by} {policy.authored} this {policy.noun}, so a different person must approve it"
            )
        if said.model != now.running:
            approved = (*approved, said.model)
        shadow = None if shadow == said.model else shadow
    else:
        if not approved or said.model != now.running:
            raise OperationalError(
                f"no {policy.noun} is approved, so there is nothing to roll back"
            )
        if len(approved) == 1 and not policy.has_fallback:
            raise OperationalError(
                f"there is no earlier {policy.noun} to roll back to; propose a new one and have "
                "a second person approve it"
            )
        approved = approved[:-1]
    return ApprovalState(authors, approved, shadow, line)


def _lines(path: Path) -> Sequence[bytes]:
    try:
        with path.open("rb") as file:
            content = file.read(BYTES_MAX + 1)
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    if len(content) > BYTES_MAX:
        raise OperationalError(f"{path} exceeds the limit of {BYTES_MAX} bytes")
    return content.splitlines()


@contextmanager
def _exclusive_lock(models: Path) -> Iterator[None]:
    """Hold an exclusive lock on the decision log."""
    models.mkdir(parents=True, exist_ok=True)
    with (models / ".lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
