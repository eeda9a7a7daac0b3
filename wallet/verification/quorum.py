"""Counts matching responses from validators. With f+1 matches, at least one is from an honest
validator.
"""

from collections.abc import Set as AbstractSet

from tallystick.network.proofs.trust import get_shared_trust
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.verification.response_checks import Checker


class ResponseQuorum:
    """Counts how many distinct validators gave a response, identifying each by its TLS key. A
    validator with two addresses counts once, and a load balancer's own key does not count. A
    fallback validator can respond in place of another, but does not raise the number needed.
    """

    def __init__(self, checker: Checker, endpoints: Endpoints) -> None:
        known_pins = endpoints.primary_pins
        primary_keys = frozenset(filter(checker.is_member, known_pins)) or known_pins
        self._keys = primary_keys
        for entry in (endpoint.entry for endpoint in endpoints.all if endpoint.is_fallback):
            key, trust = entry.pin, get_shared_trust(checker.genesis)
            was_validator, successor = trust.trace_validator(key, entry.node)
            if not was_validator or (successor and successor.tls_key_hash == key):  # not retired
                self._keys |= {key}
        self.needed = max(1, min(checker.members.faults + 1, len(primary_keys)))
        """The number of matching responses required: f+1, or fewer if fewer validators are
        known.
        """

    def is_reached(self, tls_keys: AbstractSet[bytes]) -> bool:
        """Return whether enough validators, normally f+1, are among the responding nodes. The nodes
        are identified by their TLS keys.
        """
        return self.count_validators(tls_keys) >= self.needed

    def count_validators(self, responders: AbstractSet[bytes]) -> int:
        """Return how many of these TLS keys belong to validators. Observers do not count."""
        return len(responders & self._keys)
