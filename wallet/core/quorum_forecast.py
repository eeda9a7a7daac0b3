"""Predicts from a node's survey whether the validator set after a change would have a quorum.

A change that loses the quorum cannot be undone, because undoing it needs a block of the new set.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from tallystick.network.proofs.quorum_certificates import pbft_quorum_size, raft_quorum_size
from tallystick.network.wire.membership import find_member_count_error
from tallystick.network.wire.transactions import ActivateSpare
from tallystick.network.wire.validator_survey import ListedValidator, NodeReport, ValidatorSurvey
from tallystick.wallet.core.validator_changes import ValidatorChange

BEHIND_BLOCKS_MAX: Final = 8
BEHIND_MS_MAX: Final = 10_000
"""A node is behind if it exceeds both limits. A busy network makes many blocks per second, and an
idle one may make fewer than one in ten seconds.
"""


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why a validator of the new set is not known to be ready."""

    reason: str
    """A predicate, such as "has halted"."""
    is_certain: bool = True
    """False if the validator may be ready nevertheless."""
    lacks_key: bool = False
    """True if the node is running, and reports other keys than the listed ones."""


@dataclass(frozen=True, slots=True)
class QuorumForecast:
    """The validators after a change, and those of them that are not known to be ready."""

    validators: tuple[ListedValidator, ...]
    quorum: int
    obstacles: Mapping[int, Obstacle]

    @property
    def ready_count(self) -> int:
        return len(self.validators) - len(self.obstacles)

    @property
    def unknown_count(self) -> int:
        return sum(not obstacle.is_certain for obstacle in self.obstacles.values())

    @property
    def has_quorum(self) -> bool:
        """Whether a quorum is known to be ready."""
        return self.ready_count >= self.quorum

    @property
    def would_stop(self) -> bool:
        """Whether the quorum is missed even if every unknown validator is ready."""
        return self.ready_count + self.unknown_count < self.quorum

    def describe(self) -> str:
        """Return the numbers, and a sentence for each validator that is not known to be ready."""
        unknown = f" and {self.unknown_count} unknown" if self.unknown_count else ""
        numbers = (
            f"The new set needs a quorum of {self.quorum} of {len(self.validators)} validators, "
            f"and has {self.ready_count} ready{unknown}."
        )
        sentences = [
            f"Validator {validator.id} ({validator.name}) {self.obstacles[validator.id].reason}."
            for validator in self.validators
            if validator.id in self.obstacles
        ]
        return " ".join([numbers, *sentences])


def forecast_quorum(
    survey: ValidatorSurvey, change: ValidatorChange, engine: str
) -> QuorumForecast | None:
    """Return the forecast, or None if the change does not apply to the current validator set.

    The ledger rejects such a change, or has already executed it.
    """
    validators = _apply_change(survey.validators, change)
    if validators is None or find_member_count_error(engine, len(validators)) is not None:
        return None
    checkpoint_keys: dict[int, str] = {
        entry.member: entry.key.hex() for entry in change.checkpoint_keys
    }
    head = _find_head(survey, engine)
    obstacles = {
        validator.id: obstacle
        for validator in validators
        if (obstacle := _find_obstacle(survey, validator, checkpoint_keys.get(validator.id), head))
    }
    if _may_hide_nodes(survey, validators):
        unseen = Obstacle("is not connected to any node that sent a report", False)
        seen_ids = {node.id for node in survey.nodes}
        obstacles |= dict.fromkeys(obstacles.keys() - seen_ids, unseen)
    forecast = QuorumForecast(validators, _quorum_size(engine, len(validators)), obstacles)
    if forecast.would_stop:
        return forecast
    missing_connections = _find_missing_connections(survey, forecast, engine)
    return QuorumForecast(validators, forecast.quorum, obstacles | missing_connections)


def is_in_current_epoch(survey: ValidatorSurvey, engine: str) -> bool:
    """Return whether the surveying node has seen the latest validator set change."""
    own_report = _index_reports(survey).get(survey.node)
    head = _find_head(survey, engine)
    return own_report is not None and head is not None and own_report.epoch >= head.epoch


def reaches_current_quorum(survey: ValidatorSurvey, engine: str) -> bool:
    """Return whether the surveying node is connected to a quorum. If not, it may be isolated."""
    own_report = _index_reports(survey).get(survey.node)
    connected_ids = {survey.node, *(own_report.peers_up if own_report else ())}
    connected_count = sum(validator.id in connected_ids for validator in survey.validators)
    return connected_count >= _quorum_size(engine, len(survey.validators))


def _quorum_size(engine: str, count: int) -> int:
    return pbft_quorum_size(count) if engine == "pbft" else raft_quorum_size(count)


def _index_reports(survey: ValidatorSurvey) -> dict[int, NodeReport]:
    return {node.id: node.report for node in survey.nodes if node.report is not None}


def _apply_change(
    current: tuple[ListedValidator, ...], change: ValidatorChange
) -> tuple[ListedValidator, ...] | None:
    """Return the validators after the change, or None if it does not apply to `current`."""
    validators = {validator.id: validator for validator in current}
    leaving_ids = (change.member,) if isinstance(change, ActivateSpare) else change.leaving
    if not validators.keys() >= set(leaving_ids):
        return None
    leaving = [validators.pop(node_id) for node_id in leaving_ids]
    if isinstance(change, ActivateSpare):
        keys = change.vote_key.hex(), change.tls_key_hash.hex()
        joining = [ListedValidator(change.spare, leaving[0].name, *keys)]
    else:
        joining = [
            ListedValidator(entry.id, entry.name, entry.vote_key.hex(), entry.tls_key_hash.hex())
            for entry in change.joining
        ]
    if any(validator.id in validators for validator in joining):
        return None
    return tuple(sorted((*validators.values(), *joining), key=lambda validator: validator.id))


def _find_head(survey: ValidatorSurvey, engine: str) -> NodeReport | None:
    """Return the most advanced report that faulty validators cannot have inflated."""
    reports = _index_reports(survey)
    count = len(survey.validators)
    fault_count = count - _quorum_size(engine, count)
    by_height = sorted(
        (reports[validator.id] for validator in survey.validators if validator.id in reports),
        key=lambda report: -report.height,
    )
    own_reports = [reports[survey.node]] if survey.node in reports else []
    return max(
        own_reports + by_height[fault_count:], key=lambda report: report.height, default=None
    )


def _may_hide_nodes(survey: ValidatorSurvey, validators: tuple[ListedValidator, ...]) -> bool:
    """Return whether a running node may be missing from the survey.

    That is so if only leaving validators reported, because they need not know their successors.
    """
    reports = _index_reports(survey)
    has_silent_node = any(node.contact == "no_report" for node in survey.nodes)
    return has_silent_node and not any(validator.id in reports for validator in validators)


def _find_obstacle(
    survey: ValidatorSurvey,
    validator: ListedValidator,
    checkpoint_key: str | None,
    head: NodeReport | None,
) -> Obstacle | None:
    """Return why a validator could not vote. `checkpoint_key` is None unless the change sets it."""
    node = next((node for node in survey.nodes if node.id == validator.id), None)
    if node is None:
        if any(validator.id in report.peers_up for report in _index_reports(survey).values()):
            return Obstacle("is connected to other nodes, but could not be asked", False)
        return Obstacle("is not running, or not connected to its peers")
    if node.tls_key_hash != validator.tls_key_hash:
        return Obstacle(
            f"runs with another TLS key than {validator.tls_key_hash[:16]}", lacks_key=True
        )
    if node.contact == "maintenance":
        return Obstacle("is downloading a snapshot or being repaired")
    if node.report is None:
        return Obstacle("sent no report: it cannot be dialled", False)
    report = node.report
    if report.halted:
        return Obstacle("has halted")
    keys = next((keys for keys in report.keys if keys.vote_key == validator.vote_key), None)
    if keys is None:
        return Obstacle(f"cannot sign with the vote key {validator.vote_key[:16]}", lacks_key=True)
    if checkpoint_key and keys.checkpoint_key not in ("", checkpoint_key):
        return Obstacle(f"does not hold the checkpoint key {checkpoint_key[:16]}", lacks_key=True)
    if (
        head is not None
        and head.height - report.height > BEHIND_BLOCKS_MAX
        and head.block_time_ms - report.block_time_ms > BEHIND_MS_MAX
    ):
        return Obstacle(f"has not caught up: it is at block {report.height} of {head.height}")
    return None


def _find_missing_connections(
    survey: ValidatorSurvey, forecast: QuorumForecast, engine: str
) -> dict[int, Obstacle]:
    """Return the otherwise ready validators that are not connected to a quorum of the new set."""
    reports = _index_reports(survey)
    obstacles = forecast.obstacles
    candidate_ids = {
        validator.id
        for validator in forecast.validators
        if validator.id not in obstacles or not obstacles[validator.id].is_certain
    }
    cut_off = {}
    for node_id in candidate_ids - obstacles.keys():
        missing_ids = candidate_ids - {node_id, *reports[node_id].peers_up}
        if len(candidate_ids) - len(missing_ids) < forecast.quorum:
            listed_ids = ", ".join(map(str, sorted(missing_ids)))
            cut_off[node_id] = Obstacle(f"has no connection to node {listed_ids}")
    # Under Raft, only the leader needs connections to a quorum.
    return {} if engine == "raft" and len(cut_off) < len(candidate_ids) else cut_off
