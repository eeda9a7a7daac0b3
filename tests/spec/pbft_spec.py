"""An executable specification of chain-linked PBFT: what a validator may sign, given what has been
signed (see DIVERGENCE.md in consensus/pbft).

`Rules` is the protocol, with one method per rule. `search.show_search_page` explores every order of
its actions within a bound, with one Byzantine validator among four. `pbft_witness` checks real
engines against the same rules. A weakened rule is a subclass that overrides one method, and the
search must then find two blocks committed at one height.

The state space is small for three reasons:

- Messages are never removed, and every rule requires only that a message exists, so deliveries are
  not tracked.
- The Byzantine validator has no state. It votes for everything, so two of three honest votes form a
  certificate, and any leader may propose anything to any validator.
- A statement in view v depends only on views up to v, so views can be explored in order.
"""

from collections.abc import Collection, Container, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache, lru_cache
from itertools import combinations, product
from typing import NamedTuple, TypeAlias

Link: TypeAlias = str | bytes
Certificate: TypeAlias = tuple[int, int, Link]
"""A certificate as (view, height, block hash). Certificates are ordered by view, then height."""
Place: TypeAlias = tuple[int, Link]

ROOT = ""
INITIAL_CERTIFICATE: Certificate = (-1, 0, ROOT)
"""The initial certificate: nothing is prepared, and the root is every validator's tip."""


def rank(certificate: Certificate) -> tuple[int, int]:
    return certificate[0], certificate[1]


class Rules:
    """The rules of the PBFT protocol. In the search, a block hash is the string of payloads from
    the root, so its prefixes are its ancestors.
    """

    mixes_prepares = mixes_commits = votes_in_the_past = False

    def select_tips(self, certificates: Iterable[Certificate]) -> frozenset[Certificate]:
        """Return the certificates on which a new view may open, given those in q view changes. The
        correct rule allows exactly one.
        """
        candidates = list(certificates)
        best_rank = max(self.rank_key(certificate) for certificate in candidates)
        return frozenset(
            candidate for candidate in candidates if self.rank_key(candidate) == best_rank
        )

    def rank_key(self, certificate: Certificate) -> tuple[int, ...]:
        return rank(certificate)

    def may_prepare(
        self,
        tips: Collection[Certificate],
        prepared: tuple[Place, ...],
        block: Place,
        parent: Link,
        committed: Container[Link],
    ) -> bool:
        """Return whether a validator may PREPARE a block, given the blocks that it has `prepared`
        in this view, in order.

        The block must be a child of the last prepared block, or the tip if none was prepared, or a
        child of a committed block that is above both the last prepared block and a tip.
        """
        height, block_hash = block
        if prepared:
            last_height, last = prepared[-1]
            return parent == last or (parent in committed and height > last_height)
        if any(block_hash == tip[2] for tip in tips):
            return True
        return parent in committed and any(tip[1] < height for tip in tips)

    def may_report(
        self, known: Certificate, reported: Certificate, committed: Container[Link]
    ) -> bool:
        """Return whether a VIEW-CHANGE may carry `reported`. It must carry the sender's highest
        certificate, which is at least `known`.
        """
        return rank(reported) >= rank(known)


class TipByViewAlone(Rules):
    def rank_key(self, certificate: Certificate) -> tuple[int, ...]:
        return (certificate[0],)


class TipByHeightAlone(Rules):
    def rank_key(self, certificate: Certificate) -> tuple[int, ...]:
        return (certificate[1],)


class TipByHeightFirst(Rules):
    def rank_key(self, certificate: Certificate) -> tuple[int, ...]:
        return certificate[1], certificate[0]


class FirstPrepareForAncestor(Rules):
    def may_prepare(self, tips, prepared, block, parent, committed):  # type: ignore[no-untyped-def]
        is_ancestor = not prepared and any(str(tip[2]).startswith(str(block[1])) for tip in tips)
        return is_ancestor or super().may_prepare(tips, prepared, block, parent, committed)


class FirstPrepareForFreshBlock(Rules):
    def may_prepare(self, tips, prepared, block, parent, committed):  # type: ignore[no-untyped-def]
        is_fresh = not prepared and parent in committed
        return is_fresh or super().may_prepare(tips, prepared, block, parent, committed)


class PreparesOfTwoViewsAdd(Rules):
    mixes_prepares = True


class CommitsOfTwoViewsAdd(Rules):
    mixes_commits = True


class VotesInAbandonedView(Rules):
    """A weakened rule: validators keep voting in the old view after signing VIEW-CHANGE, so their
    view changes omit what they later commit.
    """

    votes_in_the_past = True

    def may_report(self, known, reported, committed):  # type: ignore[no-untyped-def]
        return True


class PrepareWithoutParent(Rules):
    def may_prepare(self, tips, prepared, block, parent, committed):  # type: ignore[no-untyped-def]
        if prepared:
            return all(block[0] != height for height, _ in prepared)
        return super().may_prepare(tips, prepared, block, parent, committed)


class OmitsCommittedCertificate(Rules):
    def may_report(self, known, reported, committed):  # type: ignore[no-untyped-def]
        return known[2] in committed or rank(reported) >= rank(known)


# -- the bounded search ----------------------------------------------------------------------------


class Member(NamedTuple):
    known: Certificate = INITIAL_CERTIFICATE
    prepared: tuple[Place, ...] = ()
    committed: tuple[Place, ...] = ()
    old_prepared: tuple[Place, ...] = ()
    old_committed: tuple[Place, ...] = ()


class State(NamedTuple):
    view: int = 0
    tips: frozenset[Certificate] = frozenset([INITIAL_CERTIFICATE])
    certificates: frozenset[Certificate] = frozenset([INITIAL_CERTIFICATE])
    """The prepared certificates of earlier views."""
    committed: frozenset[Link] = frozenset([ROOT])
    members: tuple[Member, ...] = (Member(), Member(), Member())
    """The three honest validators, sorted because they are interchangeable."""


@dataclass(frozen=True)
class PbftModel:
    rules: Rules = field(default_factory=Rules)
    views: int = 2
    heights: int = 2
    byzantine_views: frozenset[int] | None = None
    """The views with a Byzantine leader, or None for all views. In other views, all validators see
    one chain of proposals.
    """

    def initial_state(self) -> State:
        return State()

    def canonicalize(self, state: State) -> State:
        return state  # validators are already sorted on each transition

    def find_violation(self, state: State) -> str:
        block_hashes = sorted(str(block_hash) for block_hash in state.committed)
        for first, second in combinations(block_hashes, 2):
            if not _is_same_chain(first, second):
                return f"{first} and {second} are committed"
        return ""

    def iter_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        yield from self._prepare_transitions(state)
        yield from self._commit_transitions(state)
        if state.view + 1 < self.views:
            yield from self._view_transitions(state)

    def _prepare_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        block_hashes = _list_canonical_blocks(self.heights, _used_hashes(state))
        if self.byzantine_views is not None and state.view not in self.byzantine_views:
            prepared = {str(name) for member in state.members for _, name in member.prepared}
            block_hashes = tuple(
                name
                for name in block_hashes
                if all(_is_same_chain(name, other) for other in prepared)
            )
        for index, member in enumerate(state.members):
            for action, updated in _list_prepares(
                self.rules, member, block_hashes, state.tips, state.committed
            ):
                yield action, self._replace_member(state, index, updated)

    def _commit_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        for block_hash in sorted(self._prepared_hashes(state)):
            block = (len(block_hash), block_hash)
            for index, member in enumerate(state.members):
                if any(height == len(block_hash) for height, _ in member.committed):
                    continue
                known = max(member.known, (state.view, *block), key=rank)
                if self.rules.votes_in_the_past:
                    known = member.known
                committed = tuple(sorted({*member.committed, block}))
                updated = member._replace(known=known, committed=committed)
                yield f"COMMIT {block_hash}", self._replace_member(state, index, updated)

    def _view_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        new_certificates = {
            (state.view, len(block_hash), block_hash) for block_hash in self._prepared_hashes(state)
        }
        certificates = state.certificates | new_certificates
        known = tuple(member.known for member in state.members)
        members = tuple(sorted(self._advance_member(member) for member in state.members))
        for tips in _maximal_tip_sets(self.rules, known, certificates, state.committed):
            tips_text = " ".join(sorted(str(tip) for tip in tips))
            yield (
                f"VIEW {state.view + 1} on {tips_text}",
                State(state.view + 1, tips, certificates, state.committed, members),
            )

    def _advance_member(self, member: Member) -> Member:
        rules = self.rules
        old_prepared = {*member.old_prepared, *member.prepared} if rules.mixes_prepares else ()
        old_committed = {*member.old_committed, *member.committed} if rules.mixes_commits else ()
        return Member(
            member.known, (), (), tuple(sorted(old_prepared)), tuple(sorted(old_committed))
        )

    def _prepared_hashes(self, state: State) -> frozenset[str]:
        return _hashes_with_quorum(
            *[member.prepared + member.old_prepared for member in state.members]
        )

    def _replace_member(self, state: State, index: int, member: Member) -> State:
        members = tuple(sorted((*state.members[:index], member, *state.members[index + 1 :])))
        newly_committed = _hashes_with_quorum(
            *[member.committed + member.old_committed for member in members]
        )
        committed = state.committed | newly_committed
        return State(state.view, state.tips, state.certificates, committed, members)


@lru_cache(maxsize=100_000)
def _list_prepares(
    rules: Rules,
    member: Member,
    block_hashes: tuple[str, ...],
    tips: frozenset[Certificate],
    committed: frozenset[Link],
) -> list[tuple[str, Member]]:
    """Return each PREPARE that a validator may sign, with its state afterwards."""
    prepares = []
    for block_hash in block_hashes:
        block = (len(block_hash), block_hash)
        if block in member.prepared:
            continue
        if rules.may_prepare(tips, member.prepared, block, block_hash[:-1], committed):
            known = member.known
            if not member.prepared and not rules.votes_in_the_past:
                matching_tips = [tip for tip in tips if block_hash.startswith(str(tip[2]))]
                known = max(known, min(matching_tips or [INITIAL_CERTIFICATE], key=rank), key=rank)
            updated = member._replace(
                known=known, prepared=tuple(sorted({*member.prepared, block}))
            )
            prepares.append((f"PREPARE {block_hash}", updated))
    return prepares


@lru_cache(maxsize=100_000)
def _hashes_with_quorum(*ballots: tuple[Place, ...]) -> frozenset[str]:
    """Return the block hashes with two honest votes. The Byzantine validator supplies the third."""
    votes = [str(block_hash) for ballot in ballots for _, block_hash in set(ballot)]
    return frozenset(block_hash for block_hash in votes if votes.count(block_hash) >= 2)


def _is_same_chain(first: str, second: str) -> bool:
    return first.startswith(second) or second.startswith(first)


def _used_hashes(state: State) -> frozenset[Link]:
    return state.committed.union(
        [certificate[2] for certificate in state.certificates],
        [vote[1] for member in state.members for votes in member[1:] for vote in votes],
    )


@lru_cache(maxsize=100_000)
def _list_canonical_blocks(heights: int, used: frozenset[Link]) -> tuple[str, ...]:
    ancestors = {str(name)[:end] for name in used for end in range(len(name) + 1)}
    chains = (chain for height in range(1, heights + 1) for chain in product("ab", repeat=height))
    return tuple(name for name in map("".join, chains) if _is_canonical_name(name, ancestors))


def _is_canonical_name(block_hash: str, used: set[str]) -> bool:
    """Return whether `block_hash` uses payload `b` only where `a` is in use on the same parent.
    Payloads are interchangeable, so this removes symmetric states.
    """
    return all(
        payload == "a" or block_hash[:index] + "a" in used
        for index, payload in enumerate(block_hash)
    )


@lru_cache(maxsize=100_000)
def _maximal_tip_sets(
    rules: Rules,
    known: tuple[Certificate, ...],
    certificates: frozenset[Certificate],
    committed: frozenset[Link],
) -> list[frozenset[Certificate]]:
    """Return the sets of tips that a leader may choose from after any honest view changes. Only
    maximal sets are returned, because more tips allow more behaviours.
    """
    sorted_certificates = sorted(
        certificates, key=lambda certificate: (rank(certificate), str(certificate[2]))
    )
    options = [
        [
            candidate
            for candidate in sorted_certificates
            if rules.may_report(highest, candidate, committed)
        ]
        for highest in known
    ]

    @cache
    def select_tips_with_liar(pair: tuple[Certificate, ...]) -> frozenset[Certificate]:
        quorums = ((*pair, byzantine_choice) for byzantine_choice in sorted_certificates)
        return frozenset().union(*map(rules.select_tips, quorums))

    tip_sets: set[frozenset[Certificate]] = set()
    for honest in product(*options):
        tips_with_liar = map(select_tips_with_liar, combinations(honest, 2))
        tip_sets.add(frozenset(rules.select_tips(honest)).union(*tips_with_liar))
    maximal = [tips for tips in tip_sets if not any(tips < other_tips for other_tips in tip_sets)]
    return sorted(maximal, key=lambda tips: sorted(str(tip) for tip in tips))
