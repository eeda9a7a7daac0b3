"""The pages of the books: what a treasurer, a compliance officer and a supervisor look at. `add_pages` puts them on an application."""

from tallystick.services.books.web.login_methods import SignIn, TokenSignIn
from tallystick.services.books.web.oidc_login import IssuerSignIn
from tallystick.services.books.web.routes import add_pages

__all__ = ["IssuerSignIn", "SignIn", "TokenSignIn", "add_pages"]
