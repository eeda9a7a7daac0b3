"""An executable specification of Raft's log replication and elections (Ongaro's thesis, sections
3.3 to 3.6).

`Rules` is the protocol, with one method or flag per rule. A weakened rule is a subclass, and
`search` must then find two entries committed at one height. `raft_witness` checks real engines
against the same rules.

The state space is small for three reasons:

- An entry is identified by (height, term). Each term has one leader, so a log is a tuple of terms.
- Messages are not stored. Everything that a leader sent is a slice of its longest log in that term,
  with a commit index up to its last one, and a term's votes and acknowledgements only grow. Any
  message that follows from these histories may arrive late, twice or never.
- A crash needs no action, because a validator may simply never use the state that a crash would
  lose (leadership and the commit index).
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple, TypeAlias

Log: TypeAlias = tuple[int, ...]
"""A Raft log, as the term of each entry starting at height 1."""


def last_entry_of(log: Log) -> tuple[int, int]:
    return (log[-1] if log else 0), len(log)


class Rules:
    """The rules of the Raft protocol."""

    votes_again = False
    """Whether a validator can forget a vote that was not persisted, and vote again."""
    acknowledges_its_whole_log = False
    hint_is_match = False
    """Whether a rejected append sets the match index to the follower's hint."""

    def may_lead(self, candidate: tuple[int, int], voter: tuple[int, int]) -> bool:
        """Return whether the candidate's log is at least as up to date as the voter's, comparing
        (last term, length).
        """
        return candidate >= voter

    def may_count(self, entry_term: int, term: int) -> bool:
        """Return whether a leader may commit an entry by counting replicas. Only entries of its own
        term qualify; older entries are committed indirectly.
        """
        return entry_term == term

    def commit_limit(self, match_index: int, length: int) -> int:
        """Return the highest commit index that a follower may adopt, which is the end of the prefix
        known to match the leader's log.
        """
        return match_index

    def apply_append(self, log: Log, prev: int, entries: Log) -> Log:
        """Return the follower's log after a matching append. Only a conflict truncates the log."""
        end = prev + len(entries)
        if log[prev:end] == entries:
            return log
        return log[:prev] + entries


class AnyLogMayLead(Rules):
    def may_lead(self, candidate: tuple[int, int], voter: tuple[int, int]) -> bool:
        return True


class CountsEntriesOfOlderTerms(Rules):
    def may_count(self, entry_term: int, term: int) -> bool:
        return True


class CommitIndexPastAppend(Rules):
    def commit_limit(self, met: int, length: int) -> int:
        return length


class TruncatesOnEveryAppend(Rules):
    def apply_append(self, log: Log, prev: int, entries: Log) -> Log:
        return log[:prev] + entries


class VoteNotPersisted(Rules):
    votes_again = True


class AcknowledgesWholeLog(Rules):
    acknowledges_its_whole_log = True


class HintIsMatch(Rules):
    hint_is_match = True


class Member(NamedTuple):
    term: int = 0
    log: Log = ()
    commit: int = 0


class TermHistory(NamedTuple):
    """The history of one Raft term."""

    asks: tuple[tuple[int, int] | None, ...]
    """Each candidate's last log entry when it requested votes."""
    votes: tuple[tuple[int, ...], ...]
    """The candidates that each validator voted for."""
    leader: int | None = None
    log: Log = ()
    commit: int = 0
    matches: tuple[int, ...] = ()


class State(NamedTuple):
    members: tuple[Member, ...]
    terms: tuple[TermHistory, ...]
    settled: Log = ()
    """The longest log that any validator knew to be committed."""


@dataclass(frozen=True)
class RaftModel:
    rules: Rules = field(default_factory=Rules)
    members: int = 3
    terms: int = 2
    entries: int = 2
    after: tuple[str, ...] = ()
    """The names of actions applied before the search starts, which makes deep states cheap to
    reach.
    """

    @property
    def majority(self) -> int:
        return self.members // 2 + 1

    def initial_state(self) -> State:
        empty = TermHistory((None,) * self.members, ((),) * self.members)
        state = State((Member(),) * self.members, (empty,) * self.terms)
        for name in self.after:
            state = dict(self.iter_transitions(state))[name]
        return state

    def iter_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        for node in range(self.members):
            yield from self._campaign_transitions(state, node)
            yield from self._election_transitions(state, node)
        for term, history in enumerate(state.terms, 1):
            for node, last_entry in enumerate(history.asks):
                if last_entry is not None:
                    yield from self._vote_transitions(state, term, node, last_entry)
            if history.leader is not None:
                yield from self._propose_transitions(state, term, history)
                yield from self._commit_transitions(state, term, history)
                yield from self._append_transitions(state, term, history)

    def _campaign_transitions(self, state: State, node: int) -> Iterator[tuple[str, State]]:
        member = state.members[node]
        term = member.term + 1
        if term <= self.terms:
            history = state.terms[term - 1]
            history = history._replace(
                asks=_replace_at(history.asks, node, last_entry_of(member.log)),
                votes=_replace_at(history.votes, node, (node,)),
            )
            yield (
                f"{node} stands in {term}",
                self._update_state(state, node, member._replace(term=term), term, history),
            )

    def _vote_transitions(
        self, state: State, term: int, node: int, last_entry: tuple[int, int]
    ) -> Iterator[tuple[str, State]]:
        for voter, member in enumerate(state.members):
            history = state.terms[term - 1]
            cast_votes = history.votes[voter]
            can_vote = not cast_votes or (self.rules.votes_again and node not in cast_votes)
            is_up_to_date = self.rules.may_lead(last_entry, last_entry_of(member.log))
            if voter != node and member.term <= term and can_vote and is_up_to_date:
                history = history._replace(
                    votes=_replace_at(history.votes, voter, (*cast_votes, node))
                )
                yield (
                    f"{voter} votes for {node} in {term}",
                    self._update_state(state, voter, member._replace(term=term), term, history),
                )

    def _election_transitions(self, state: State, node: int) -> Iterator[tuple[str, State]]:
        member = state.members[node]
        if not member.term:
            return
        history = state.terms[member.term - 1]
        has_won = sum(node in votes for votes in history.votes) >= self.majority
        if has_won and history.asks[node] is not None and history.leader is None:
            matches = tuple(
                len(member.log) if index == node else 0 for index in range(self.members)
            )
            history = history._replace(
                leader=node, log=member.log, commit=member.commit, matches=matches
            )
            yield (
                f"{node} leads {member.term}",
                self._update_state(state, node, member, member.term, history),
            )

    def _propose_transitions(
        self, state: State, term: int, history: TermHistory
    ) -> Iterator[tuple[str, State]]:
        node = history.leader
        if node is None or state.members[node].term != term or len(history.log) >= self.entries:
            return
        log = (*history.log, term)
        history = history._replace(log=log, matches=_replace_at(history.matches, node, len(log)))
        yield (
            f"{node} proposes {len(log)} in {term}",
            self._update_state(state, node, state.members[node]._replace(log=log), term, history),
        )

    def _commit_transitions(
        self, state: State, term: int, history: TermHistory
    ) -> Iterator[tuple[str, State]]:
        node = history.leader
        if node is None or state.members[node].term != term:
            return
        index = sorted(history.matches, reverse=True)[self.majority - 1]
        if index > history.commit and self.rules.may_count(history.log[index - 1], term):
            member = state.members[node]._replace(commit=index)
            yield (
                f"{node} commits {index} in {term}",
                self._update_state(state, node, member, term, history._replace(commit=index)),
            )

    def _append_transitions(
        self, state: State, term: int, history: TermHistory
    ) -> Iterator[tuple[str, State]]:
        """Yield the delivery, to any follower, of any log slice that the leader could have sent in
        its term. Lower commit indexes are omitted because they allow less.
        """
        for node, member in enumerate(state.members):
            if node == history.leader or member.term > term:
                continue
            for prev in range(len(history.log) + 1):
                for end in range(prev, len(history.log) + 1):
                    yield from self._deliver_append(state, term, history, node, prev, end)

    def _deliver_append(
        self, state: State, term: int, history: TermHistory, node: int, prev: int, end: int
    ) -> Iterator[tuple[str, State]]:
        rules, member = self.rules, state.members[node]
        name = f"{node} hears {prev}+{end - prev} of {term}"
        if member.log[:prev][-1:] != history.log[:prev][-1:] or len(member.log) < prev:
            if rules.hint_is_match:
                hint = min(len(member.log), prev - 1)
                history = history._replace(matches=_replace_at(history.matches, node, hint))
            yield name, self._update_state(state, node, member._replace(term=term), term, history)
            return
        log = rules.apply_append(member.log, prev, history.log[prev:end])
        match = len(log) if rules.acknowledges_its_whole_log else end
        match = min(match, len(history.log))
        history = history._replace(
            matches=_replace_at(history.matches, node, max(history.matches[node], match))
        )
        committed = max(member.commit, min(history.commit, rules.commit_limit(end, len(log))))
        yield name, self._update_state(state, node, Member(term, log, committed), term, history)

    def _update_state(
        self, state: State, node: int, member: Member, term: int, history: TermHistory
    ) -> State:
        settled = member.log[: member.commit]
        if len(settled) <= len(state.settled):
            settled = state.settled
        return State(
            _replace_at(state.members, node, member),
            _replace_at(state.terms, term - 1, history),
            settled,
        )

    def find_violation(self, state: State) -> str:
        for node, member in enumerate(state.members):
            committed_prefix = member.log[: member.commit]
            if (
                committed_prefix != state.settled[: len(committed_prefix)]
                or len(committed_prefix) < member.commit
            ):
                return f"member {node} has committed {committed_prefix}, somebody {state.settled}"
        for term, history in enumerate(state.terms, 1):
            elected = [
                node
                for node in range(self.members)
                if sum(node in votes for votes in history.votes) >= self.majority
            ]
            if len(elected) > 1:
                return f"{elected} are both elected in term {term}"
            for node, match in enumerate(history.matches):
                member = state.members[node]
                if member.term == term and member.log[:match] != history.log[:match]:
                    return f"member {node} does not match the leader of term {term} up to {match}"
        return ""

    def canonicalize(self, state: State) -> State:
        """Return the state with its interchangeable validators sorted by their history. A tie may
        leave duplicate states, which only costs time.
        """
        keys = list(zip(state.members, *map(_list_sort_keys, state.terms), strict=True))
        order = sorted(range(self.members), key=keys.__getitem__)
        return state if order == sorted(order) else _permute_members(state, tuple(order))


@lru_cache(maxsize=65_536)
def _list_sort_keys(history: TermHistory) -> tuple[tuple[object, ...], ...]:
    """Return each validator's part in one term. Many states share a term's history."""
    return tuple(
        (
            history.asks[node] or (-1, -1),
            history.leader == node,
            history.matches[node] if history.matches else -1,
            len(history.votes[node]),
            node in history.votes[node],
            sum(node in votes for votes in history.votes),
        )
        for node in range(len(history.asks))
    )


def _replace_at(row: tuple, index: int, value: object) -> tuple:  # type: ignore[type-arg]
    return (*row[:index], value, *row[index + 1 :])


@lru_cache(maxsize=65_536)
def _permute_history(history: TermHistory, order: tuple[int, ...]) -> TermHistory:
    new_ids = {old: new for new, old in enumerate(order)}
    return TermHistory(
        tuple(history.asks[old] for old in order),
        tuple(tuple(sorted(new_ids[node] for node in history.votes[old])) for old in order),
        None if history.leader is None else new_ids[history.leader],
        history.log,
        history.commit,
        tuple(history.matches[old] for old in order) if history.matches else (),
    )


def _permute_members(state: State, order: tuple[int, ...]) -> State:
    terms = tuple(_permute_history(history, order) for history in state.terms)
    return State(tuple(state.members[old] for old in order), terms, state.settled)
