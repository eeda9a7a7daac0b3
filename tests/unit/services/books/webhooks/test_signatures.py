"""Webhook signatures follow the Standard Webhooks specification."""

from tallystick.services.books.webhooks.signatures import build_signature_headers, generate_secret


def test_signature_matches_specification_example():
    """Uses the example from the specification's reference libraries."""
    signed_headers = build_signature_headers(
        "msg_p5jXN8AQM9LWM0D4loKWxJek",
        1614265330,
        b'{"test": 2432232314}',
        ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"],
    )
    assert signed_headers["webhook-signature"] == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="


def test_both_secrets_sign_during_rotation():
    old, new = generate_secret(), generate_secret()
    combined = build_signature_headers("1-0", 1, b"{}", [new, old])["webhook-signature"].split(" ")
    separate = [
        build_signature_headers("1-0", 1, b"{}", [key])["webhook-signature"] for key in (new, old)
    ]
    assert combined == separate
    assert old != new
