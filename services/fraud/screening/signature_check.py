"""Checks the database's lists and decisions against each bank's signed log, before they are used.

Each check runs in the transaction that reads the decision. `undo_unsigned_decisions` then reopens
what failed, so that officers can decide again. It also checks all decisions once an hour, including
those that no payment has used.

Without a log, no decision counts. None is undone either, because the log's start adopts the
unsigned decisions that releases up to 0.6.0 stored.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from threading import Lock
from time import monotonic
from typing import Final

import structlog
from sqlalchemy import Connection, select

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.services.compliance.cases.unlisted_hits import raise_hit_alert
from tallystick.services.compliance.screening import releases
from tallystick.services.compliance.screening.credit_legs import NO_MESSAGE, derive_hit_id
from tallystick.services.compliance.screening.hits import (
    HitState,
    load_hits,
    load_hits_for_people,
)
from tallystick.services.compliance.screening.lists import ListVersion, list_versions
from tallystick.services.compliance.screening.outdated_results import outdate_results
from tallystick.services.compliance.screening.policy import Policy, Release, Settings
from tallystick.services.compliance.screening.requests import rescreen_messages
from tallystick.services.compliance.screening.signed_log import (
    NOT_STARTED,
    SETUP_REMEDY,
    build_entry_reader,
    lock_policy,
    read_policy,
)
from tallystick.services.compliance.stops.orders import reopen_hit
from tallystick.services.database.store import access_log
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.fraud.screening.hit_alerts import Finding
from tallystick.services.fraud.screening.list_removals import collect_marks, read_entries
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.connections import Database

SWEEP_INTERVAL_S: Final = 3_600

log = structlog.get_logger("fraud")


class NotSigned(OperationalError):
    """The database claims something that the reviewers have not signed."""


class SignatureCheck:
    """Each `require` method raises `NotSigned` if a signature is missing."""

    def __init__(self, vault: Vault, pins: Mapping[str, str]) -> None:
        self._vault, self._pins = vault, pins
        self._revoked: set[bytes] = set()
        """The revoked releases that this process has seen in a log that was cut back later."""
        self._switching = Lock()
        self._trusted: dict[int, Policy] = {}
        self._sweeps: dict[int, tuple[str, float]] = {}
        """By bank: the log's epoch at the latest full check, and when the next is due."""
        self._refused_hits: set[bytes] = set()
        self._checked_lists: dict[tuple[int, str], object] = {}
        self._banks_with_log: set[int] = set()

    def require_lists(
        self, connection: Connection, bank: int, versions: Sequence[ListVersion]
    ) -> Settings:
        """Check that these lists lack nothing, and return the weakest permitted settings."""
        policy = self._read_policy(connection, bank)
        if not policy.is_started:
            return Settings()
        if policy.error:
            raise NotSigned(
                f"the screening log is not trusted, because {policy.error}; {SETUP_REMEDY}"
            )
        self._banks_with_log.add(bank)
        for name, marks in policy.lists.items():
            version = next((version for version in versions if version.name == name), None)
            state = version and version.digest, marks
            if self._checked_lists.get((bank, name)) != state:
                if version and version not in list_versions(connection, bank):
                    raise OperationalError(f"the list {name} was replaced while it was loading")
                if not marks <= collect_marks(read_entries(connection, version)):
                    raise NotSigned(
                        f"the list {name} lacks entries whose removal is not signed; import it again"
                    )
                self._checked_lists[bank, name] = state
        return policy.settings

    def read_exempt_lists(self, connection: Connection, bank: int) -> Sequence[str]:
        """Return the lists that reviewers have exempted for instant payments."""
        policy = self._read_policy(connection, bank)
        return policy.exempt_lists if policy.settings.four_eyes else ()

    def require_findings(self, connection: Connection, findings: Iterable[Finding]) -> None:
        """Check the cleared hits on these findings' parties. A credit's hit clears no match, and
        the gateway ends it without signatures when the message arrives.
        """
        for bank, marks in {(finding.bank, finding.party.marks) for finding in findings}:
            person = self._vault.get_or_create_person(*marks)
            hits = load_hits_for_people(connection, self._vault, bank, [person])
            ids = [hit.id for hit in hits if hit.state == "cleared" and hit.matches]
            if self.find_unsigned_hits(connection, bank, ids):
                if not self._read_policy(connection, bank).is_started:
                    raise NotSigned(NOT_STARTED)
                raise NotSigned("a decision lacks the signatures of two reviewers")

    def verify_states(
        self, connection: Connection, bank: int, states: Mapping[bytes, HitState]
    ) -> dict[bytes, HitState]:
        """Return the states of these hits, in which an unsigned clearance is open."""
        ids = [hit_id for hit_id, state in states.items() if state == "cleared"]
        unsigned = self.find_unsigned_hits(connection, bank, ids)
        return {id_: "open" if id_ in unsigned else state for id_, state in states.items()}

    def is_signed(self, connection: Connection, bank: int, release: Release) -> bool:
        """Return whether the trusted log has a return order or a waiver."""
        return self._is_signed(connection, bank, self._read_policy(connection, bank), release)

    def find_unsigned_hits(
        self, connection: Connection, bank: int, ids: Collection[bytes]
    ) -> set[bytes]:
        """Return those of these hits that have no signed clearance."""
        if not ids:
            return set()
        policy = self._read_policy(connection, bank)
        hits = load_hits(connection, self._vault, bank, ids)
        signed = {
            hit.id
            for hit in hits
            if self._is_signed(connection, bank, policy, releases.build_clearance(hit))
        }
        self._refused_hits.update(ids := set(ids) - signed)
        self._refused_hits -= signed
        return ids

    async def undo_unsigned_decisions(self, database: Database) -> None:
        """Reopen the cleared hits that lack signatures."""
        for bank in sorted(self._banks_with_log):
            epoch = (await database.read(self._read_policy, bank)).epoch
            swept_epoch, due_s = self._sweeps.get(bank, ("", 0.0))
            is_due = epoch != swept_epoch or monotonic() >= due_s
            if is_due or await database.read(self._has_refused_clearance, bank):
                if await database.read(self._find_unsigned, bank):
                    await database.write_durably(self._undo, bank)
                self._sweeps[bank] = epoch, monotonic() + SWEEP_INTERVAL_S

    def _has_refused_clearance(self, connection: Connection, bank: int) -> bool:
        """Return whether a refused hit still counts as cleared, and forget those that do not."""
        cleared_ids = set()
        for batch in batched(list(self._refused_hits)):
            query = select(*HITS.c["id", "bank", "state"]).where(HITS.c.id.in_(batch))
            for row in connection.execute(query).all():
                if row.state != "cleared":
                    self._refused_hits.discard(row.id)
                elif row.bank == bank:
                    cleared_ids.add(row.id)
        return bool(_omit_credit_hits(connection, cleared_ids))

    def _find_unsigned(self, connection: Connection, bank: int) -> set[bytes]:
        policy = self._read_policy(connection, bank)
        if not policy.settings.four_eyes:  # `require_lists` reports a log that is not trusted
            return set()
        suspects = {
            hit_id
            for hit_id, sentence in releases.iter_clearances(connection, bank)
            if hit_id in self._refused_hits or not policy.has_release(sentence)
        }
        suspects = _omit_credit_hits(connection, suspects)
        return self.find_unsigned_hits(connection, bank, suspects)

    def _undo(self, connection: Connection, bank: int) -> None:
        lock_policy(connection, bank)
        hit_ids = self._find_unsigned(connection, bank)
        for hit_id in hit_ids:
            reopen_hit(connection, bank, hit_id)
        for hit in load_hits(connection, self._vault, bank, hit_ids):
            releases.revoke_clearance(connection, bank, hit)
            reason = "The hit was cleared without valid signatures of two reviewers. Decide again."
            raise_hit_alert(
                connection, self._vault, bank, hit, "Unsigned clearance", reason, unix_ms()
            )
        if count := len(hit_ids):
            rescreen_messages(connection, bank)
            outdate_results(connection, bank)
            event = access_log.AccessAction.CHANGE, f"unsigned decisions undone: {count}"
            access = access_log.Access(bank, unix_ms(), access_log.OPERATOR_AUTHOR, *event)
            access_log.append_access_log_entry(connection, access)
            log.error("unsigned screening decisions were undone", bank=bank)

    def _is_signed(
        self, connection: Connection, bank: int, policy: Policy, release: Release
    ) -> bool:
        is_revoked = policy.identify_release(release.sentence) in self._revoked
        return releases.is_permitted(connection, bank, release, policy) and not is_revoked

    def _read_policy(self, connection: Connection, bank: int) -> Policy:
        """Return the bank's policy. If its log is not trusted, the result permits nothing."""
        policy = read_policy(connection, bank)
        if policy is self._trusted.get(bank):
            return policy
        if policy.needs_acceptance:
            return Policy(error="two reviewers have not accepted it yet")
        read = build_entry_reader(connection, bank)
        if error := policy.find_trust_error(read, self._pins.get(str(bank), "")):
            return Policy(error=error)
        with self._switching:
            if (previous := self._trusted.get(bank)) and previous.length:
                self._revoked.update(previous.iter_lost_revocations(policy))
            self._trusted[bank] = policy
        return policy


def _omit_credit_hits(connection: Connection, hit_ids: set[bytes]) -> set[bytes]:
    """Omit the hits of credits without a message, which `stops.facts` checks."""
    return hit_ids - {
        derive_hit_id(NO_MESSAGE, digest)
        for batch in batched(hit_ids)
        for digest in connection.scalars(select(BLOCKED.c.digest).where(BLOCKED.c.hit.in_(batch)))
    }
