"""Webhook signatures follow the Standard Webhooks specification."""

from tallystick.services.books.webhooks.signatures import headers, new_secret


def test_a_signature_is_the_one_that_the_standard_gives():
    """Uses the example from the specification's reference libraries."""
    made = headers(
        "msg_p5jXN8AQM9LWM0D4loKWxJek",
        1614265330,
        b'{"test": 2432232314}',
        ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"],
    )
    assert made["webhook-signature"] == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="


def test_while_secrets_change_both_sign():
    old, new = new_secret(), new_secret()
    both = headers("1-0", 1, b"{}", [new, old])["webhook-signature"].split(" ")
    alone = [headers("1-0", 1, b"{}", [key])["webhook-signature"] for key in (new, old)]
    assert both == alone
    assert old != new
