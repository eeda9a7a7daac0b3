"""The form in which a token of a party's own issuer is shown to a fallback validator.

Another bank runs that validator, and could replay a bearer token at the party's gateway or books
service. The token therefore carries the signature of a copy in which that claim is empty. Clients
send a fallback only the copy, and other servers refuse it.
"""

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any, Final

OWN_ISSUER_PREFIX: Final = "https://tallystick.invalid/issuers/"
FALLBACK_CLAIM: Final = "fallback_signature"


def derive_fallback_token(token: str) -> str:
    """Return what a fallback may see of a token: its copy, or "" if an earlier release issued it.

    An identity provider's token is returned as it is.
    """
    claims = read_unverified_claims(token)
    if not (signature := str(claims.get(FALLBACK_CLAIM, ""))):
        return "" if str(claims.get("iss")).startswith(OWN_ISSUER_PREFIX) else token
    header, payload, *_ = token.split(".")
    content = urlsafe_b64decode(payload + "==").replace(signature.encode(), b"")
    return f"{header}.{urlsafe_b64encode(content).rstrip(b'=').decode()}.{signature}"


def read_unverified_claims(token: str) -> dict[str, Any]:
    """Return a token's claims, or none if it is malformed."""
    try:
        return dict(json.loads(urlsafe_b64decode(token.split(".")[1] + "==")))
    except (IndexError, TypeError, ValueError):
        return {}
