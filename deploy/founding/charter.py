"""The charter: the terms of a new network that its parties agree on before any key exists."""

import secrets
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Literal
from unicodedata import normalize

from msgspec import Meta, Struct, msgpack, structs

from tallystick.common.errors import OperationalError
from tallystick.deploy.founding.payment_limits import LimitOptions, build_limit_rules
from tallystick.deploy.local_network.network_init import SUPPLY_CAP_MINOR
from tallystick.network.handshake import OBSERVER_ID_MIN
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import AssetEntry, EngineName, Parameters, RuleEntry
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import MemberId, Name, Participant
from tallystick.network.wire.money import parse_amount
from tallystick.network.wire.text_checks import is_valid_name
from tallystick.network.wire.transactions import Bytes16, TimeMs
from tallystick.node.config import PEERS_MAX
from tallystick.services.database.time_zones import load_time_zone
from tallystick.wallet.core.upgrade_readiness import LEVEL_FEATURES

GOVERNOR: Final = ParticipantId(1)
JOINT_GOVERNOR_NAME: Final = "governor"
CHARTER_BYTES_MAX: Final = 512 * 1024
"""Maximum size of a charter file. 256 parties and 64 assets take about 120 kB."""
CLOCK_SKEW_MS_MAX: Final = 60_000
"""How far a charter's creation time may be ahead of a party's clock."""

_CHARTER: Final = Tag(b"tallystick/charter")
_SERVICE_NAMES: Final = ("books", "operator", "prometheus")
"""The names of a party's other token files."""


class Party(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One institution's roles in the new network."""

    name: Name
    participant: Participant
    """The bank's number, or 0 for a party that only observes."""
    node: MemberId | None
    """The id of its validator or observer."""
    hosted_by: Name | None
    """For a bank without a validator, the party whose validator accepts its tokens. None on a
    confidential network, where every validator accepts them.
    """
    holds_governor_key: bool
    """Whether it holds one of the keys of a joint governor."""

    @property
    def has_validator(self) -> bool:
        return self.node is not None and self.node < OBSERVER_ID_MIN


class Charter(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The genesis document without its keys. The governor is always participant 1."""

    format: Literal["tallystick/charter"]
    version: Literal[1, 2]
    """2 if the charter has a time zone. Earlier releases can read any other charter."""
    name: Name
    engine: EngineName
    level: Annotated[int, Meta(ge=7, lt=2**16)]
    """The protocol level to which the parties upgrade the network when they launch it.

    A new charter has the newest level. The stored charters of existing networks go back to 7.
    """
    created_ms: TimeMs
    nonce: Bytes16
    """Distinguishes charters with equal terms. It is also a joint governor's first, public seed."""
    parties: Annotated[tuple[Party, ...], Meta(min_length=1, max_length=PEERS_MAX)]
    governor_threshold: Annotated[int, Meta(ge=0, le=bounds.SIGNATURES_MAX)]
    """The signatures that a joint governor needs, or 0 if one of the banks is the governor."""
    parameters: Parameters
    assets: Annotated[tuple[AssetEntry, ...], Meta(max_length=bounds.ASSETS_MAX)]
    rules: Annotated[tuple[RuleEntry, ...], Meta(max_length=1_000)]
    confidential: bool
    """Whether the validators belong to neutral operators, and each bank follows its own feed."""
    time_zone: Annotated[str, Meta(max_length=64)] = ""
    """The IANA time zone in which the network's days begin."""

    OPTIONAL_FIELDS: ClassVar = {"time_zone": ""}

    @property
    def digest(self) -> bytes:
        fields = structs.astuple(self)
        return _CHARTER.hash(msgpack.encode(fields if self.time_zone else fields[:-1]))

    @property
    def key_holders(self) -> tuple[Party, ...]:
        """The parties that hold a key of the joint governor."""
        return tuple(party for party in self.parties if party.holds_governor_key)

    @property
    def coordinator(self) -> Party:
        """The party that sends the governor's transactions during the launch."""
        if self.governor_threshold:
            return next(party for party in self.key_holders if party.has_validator)
        return next(party for party in self.parties if party.participant == GOVERNOR)

    def list_hosting_parties(self, party: Party) -> list[Party]:
        """Return the other parties whose validators accept the tokens of `party`."""
        if self.confidential and party.participant and not party.has_validator:
            return [host for host in self.parties if host.has_validator]
        return [host for host in self.parties if host.name == party.hosted_by]

    def get_party(self, name: str) -> Party:
        """Return the party with this name. Raise `OperationalError` for an unknown name."""
        return _get_party(self.parties, name)


_CODEC: Final = Codec(Charter, bytes_max=CHARTER_BYTES_MAX)
_ASSET_CODEC: Final = Codec(AssetEntry, bytes_max=CHARTER_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class CharterOptions:
    """The options of `network charter`, as the operator typed them."""

    name: str
    engine: EngineName
    parameters: Parameters
    validators: Sequence[str]
    banks: Sequence[str]
    """Each is NAME:HOST, or only a name on a confidential network."""
    observers: Sequence[str]
    governors: Sequence[str]
    threshold: int
    """0 means a majority of `governors`."""
    assets: Sequence[str]
    """Each is CODE[:ISSUER[:DECIMALS[:CAP]]]."""
    limits: LimitOptions
    confidential: bool = False
    """Whether `validators` are neutral operators."""
    time_zone: str = ""


def build_charter(options: CharterOptions, now_ms: int) -> Charter:
    """Assign all ids and return the charter. Raise `OperationalError` if an option is invalid."""
    is_joint = len(options.governors) > 1
    if len(set(options.governors)) != len(options.governors):
        raise OperationalError("--governor names the same party twice")
    if not is_joint and options.threshold > 1:
        raise OperationalError("--threshold requires several --governor options")
    parties = tuple(_assign_ids(options))
    for name in options.governors:
        _get_party(parties, name)  # raises for an unknown name
    assets = tuple(_parse_asset(text, parties, is_joint) for text in options.assets)
    majority = len(options.governors) // 2 + 1
    charter = Charter(
        format="tallystick/charter",
        version=2 if options.time_zone else 1,
        name=options.name,
        engine=options.engine,
        level=max(LEVEL_FEATURES),
        created_ms=now_ms,
        nonce=secrets.token_bytes(16),
        parties=parties,
        governor_threshold=(options.threshold or majority) if is_joint else 0,
        parameters=options.parameters,
        assets=assets,
        rules=(),
        confidential=options.confidential,
        time_zone=options.time_zone,
    )
    check_charter(charter, now_ms)  # before the operator is asked for the limits
    return structs.replace(charter, rules=build_limit_rules(assets, options.limits))


def _assign_ids(options: CharterOptions) -> Iterator[Party]:
    """Yield each party with its participant id and node id: the banks, then other observers."""
    hosted_banks = [_parse_hosted_bank(text, options.confidential) for text in options.banks]
    sole_governor = options.governors[0] if len(options.governors) == 1 else None
    key_holders = () if sole_governor else options.governors
    observers = list(enumerate(options.observers, start=OBSERVER_ID_MIN))
    banks: list[tuple[str, int | None, str | None]] = [
        (name, index, None) for index, name in enumerate(options.validators)
    ]
    for name, host in hosted_banks:
        observer_id = next((number for number, owner in observers if owner == name), None)
        if observer_id is not None:
            observers.remove((observer_id, name))
        banks.append((name, observer_id, host))
    free_ids = iter(range(GOVERNOR + 1, GOVERNOR + 1 + len(banks)))
    for name, node, hosted_by in banks:
        number = GOVERNOR if name == sole_governor else ParticipantId(next(free_ids))
        node_id = None if node is None else NodeId(node)
        yield Party(name, number, node_id, hosted_by, name in key_holders)
    for node, name in observers:
        yield Party(name, ParticipantId(0), NodeId(node), None, name in key_holders)


def _parse_hosted_bank(text: str, is_confidential: bool) -> tuple[str, str | None]:
    name, _, host = text.partition(":")
    if is_confidential:
        if host:
            raise OperationalError(f"every operator serves every bank; write --bank {name}")
        return name, None
    if not host:
        raise OperationalError(
            f"--bank {text} must have the form NAME:HOST, where HOST is the validator through "
            "which the bank reaches the network"
        )
    return name, host


def _parse_asset(text: str, parties: Sequence[Party], is_joint: bool) -> AssetEntry:
    """Parse an `--asset` value of the form `CODE[:ISSUER[:DECIMALS[:CAP]]]`."""
    fields = text.split(":", 3)
    code, issuer_name, decimals, cap = fields + [""] * (4 - len(fields))
    issuer = GOVERNOR
    if issuer_name and not (is_joint and issuer_name == JOINT_GOVERNOR_NAME):
        issuer = _get_party(parties, issuer_name).participant
    if decimals not in ("", *map(str, range(bounds.ASSET_EXPONENT_MAX + 1))):
        raise OperationalError(
            f"--asset {text}: the number of decimals must be 0 to {bounds.ASSET_EXPONENT_MAX}"
        )
    exponent = int(decimals or 2)
    try:
        cap_minor = parse_amount(cap, exponent) if cap else SUPPLY_CAP_MINOR
        asset = AssetEntry(code, exponent, issuer, cap_minor)
        # Decoding validates the fields.
        return _ASSET_CODEC.decode(_ASSET_CODEC.encode(asset))
    except Refused as error:
        raise OperationalError(
            f"--asset {text}: the code, such as USD, or the supply cap is invalid: {error.detail}"
        ) from None


def _get_party(parties: Sequence[Party], name: str) -> Party:
    for party in parties:
        if party.name == name:
            return party
    for party in parties:
        if fold_name(party.name) == fold_name(name):
            raise OperationalError(
                f"{name!r} differs only in case from the charter's party {party.name!r}; use the "
                "charter's spelling"
            )
    names = ", ".join(party.name for party in parties)
    raise OperationalError(f"the charter has no party {name!r}; its parties are {names}")


def fold_name(name: str) -> str:
    """Return the form in which two names that a reader would confuse are equal."""
    return normalize("NFKC", name).casefold()


def check_party_name(name: str) -> None:
    """Raise `OperationalError` unless `name` can name a party, its node and its files."""
    if not (1 <= len(name.encode(errors="replace")) <= 64 and is_valid_name(name)):
        raise OperationalError(
            f"the name {name!r} must be 1 to 64 bytes of printable text, with no leading or "
            "trailing space"
        )
    if name.startswith(".") or name.isdecimal() or set(name) & set(":/\\"):
        raise OperationalError(
            f"the name {name!r} must not be a number, start with a dot, or contain a colon or slash"
        )
    if fold_name(name) in _SERVICE_NAMES:
        raise OperationalError(f"the name {name!r} is reserved for a service; choose another")


def check_charter(charter: Charter, now_ms: int) -> None:
    """Raise `OperationalError` with the first reason why no network can be founded on a charter."""
    for party in charter.parties:
        check_party_name(party.name)
    for find_errors in (
        _find_name_errors,
        _find_governor_errors,
        _find_role_errors,
        _find_confidentiality_leaks,
    ):
        if message := next(find_errors(charter), None):
            raise OperationalError(message)
    try:
        _CODEC.decode(_CODEC.encode(charter))  # decoding validates the fields
    except Refused as error:
        raise OperationalError(f"the charter has an invalid value: {error.detail}") from None
    try:
        load_time_zone(charter.time_zone or "UTC")
    except ValueError as error:
        raise OperationalError(
            f"the charter's time zone is {charter.time_zone!r}, {error}"
        ) from None
    if charter.created_ms > now_ms + CLOCK_SKEW_MS_MAX:
        raise OperationalError(
            f"the charter's created_ms is {(charter.created_ms - now_ms) // 1000} seconds in the "
            "future, and no block can precede it; correct the clock of this machine or of the "
            "charter's author"
        )
    if charter.level > max(LEVEL_FEATURES):
        raise OperationalError(
            f"the charter requires protocol level {charter.level}; install a newer release"
        )


def _find_name_errors(charter: Charter) -> Iterator[str]:
    if not is_valid_name(charter.name):
        yield "the network's name has non-printable characters, or a leading or trailing space"
    seen = {JOINT_GOVERNOR_NAME: JOINT_GOVERNOR_NAME} if charter.governor_threshold else {}
    for party in charter.parties:
        earlier_name = seen.get(fold_name(party.name))
        if earlier_name == party.name:
            yield f"the charter lists {party.name!r} twice; a party runs at most one node"
        elif earlier_name is not None:
            yield f"the names {earlier_name!r} and {party.name!r} differ only in case"
        seen[fold_name(party.name)] = party.name
    if len({asset.code for asset in charter.assets}) != len(charter.assets):
        yield "the charter lists an asset twice"


def _find_governor_errors(charter: Charter) -> Iterator[str]:
    holders, threshold = charter.key_holders, charter.governor_threshold
    is_a_bank = any(party.participant == GOVERNOR for party in charter.parties)
    if is_a_bank == bool(threshold) or bool(holders) != bool(threshold):
        yield "the governor must be one of the banks, or else be held jointly by several parties"
    if threshold > len(holders):
        yield f"the governor needs {threshold} signatures, but only {len(holders)} parties hold a key"
    if len(holders) > bounds.SIGNATURES_MAX:
        yield f"at most {bounds.SIGNATURES_MAX} parties can hold a key of the governor"
    if holders and not any(party.has_validator for party in holders):
        yield "at least one party that holds a key of the governor must run a validator"


def _find_confidentiality_leaks(charter: Charter) -> Iterator[str]:
    """Yield the roles through which a bank on a confidential network would see other banks."""
    for party in charter.parties:
        if not charter.confidential or not party.participant or party.has_validator:
            continue
        if party.node is not None:
            yield f"{party.name} is a bank, so it cannot run an observer, which sees every payment"
        if party.participant == GOVERNOR:
            yield (
                f"{party.name} is a bank, and the governor sees other banks' accounts; name an "
                "operator as the governor, or repeat --governor for a joint governor"
            )


def _find_role_errors(charter: Charter) -> Iterator[str]:
    validators = [party.name for party in charter.parties if party.has_validator]
    if not 1 <= len(validators) <= bounds.MEMBERS_MAX:
        yield f"a network needs 1 to {bounds.MEMBERS_MAX} validators"
    node_ids = [party.node for party in charter.parties if party.node is not None]
    if len(set(node_ids)) != len(node_ids):
        yield "the charter gives two nodes the same id"
    for party in charter.parties:
        if not party.participant and (party.node is None or party.has_validator):
            yield f"{party.name} is not a bank, so it must run an observer"
        needs_host = party.participant and not party.has_validator and not charter.confidential
        is_host_valid = party.hosted_by in validators if needs_host else party.hosted_by is None
        if not is_host_valid:
            yield f"the host of {party.name}, {party.hosted_by!r}, is not one of the validators"
    banks = {GOVERNOR, *(party.participant for party in charter.parties if party.participant)}
    for asset in charter.assets:
        if asset.issuer not in banks:
            yield f"the issuer of {asset.code} must be a bank or the governor"
    if charter.parameters.window_ms > charter.parameters.max_validity_ms:
        yield "the expiry window must not exceed the maximum validity of a transaction"
