"""`network rotate-issuer` signs only the claims that the issuer had signed before."""

from types import SimpleNamespace

from joserfc import jwt
from joserfc.jwk import ECKey

from tallystick.deploy.bank import issuer_rotation
from tallystick.deploy.credentials import tokens
from tallystick.server.auth.key_rotation import apply_rotations


def test_rotation_signs_no_forged_token_and_resumes_after_an_interruption(tmp_path, capsys):
    folder = tmp_path / "tokens"
    folder.mkdir()
    tokens.create_issuer(folder)
    stolen = tokens.load_issuer(folder)
    trusted = tokens.rotate_issuer_key(folder, stolen, 0)
    jwks = folder / "jwks.json"
    jwks.write_text(apply_rotations(jwks.read_text(), trusted.url, trusted.rotations))
    interrupted = tokens.rotate_issuer_key(folder, trusted, 0)
    claims = {"iss": trusted.url, "scope": "compliance", "exp": 1}
    for name, signer in {"stolen": stolen, "trusted": trusted, "interrupted": interrupted}.items():
        (folder / f"{name}.jwt").write_text(signer.sign_claims(claims) + "\n")
    forged = jwt.encode({"alg": "ES256", "kid": trusted.kid}, claims, ECKey.generate_key("P-256"))
    (folder / "forged.jwt").write_text(forged)

    key = tokens.rotate_issuer_key(folder, interrupted, 0)
    issuer_rotation._sign_tokens_again(SimpleNamespace(path=tmp_path, name="bank-a"), key, 0)

    files = folder.glob("*.jwt")
    signed = {path.stem for path in files if tokens.read_signed_claims(path.read_text(), [key])}
    assert signed == {"trusted", "interrupted"}
    assert "forged.jwt has no valid signature" in capsys.readouterr().err
