"""What the web pages of every feature share: sign-in, sessions, formatting, templates and static
files. `app.pages` lists the pages.
"""

from tallystick.services.books.web.login_methods import SignIn, TokenSignIn
from tallystick.services.books.web.oidc_login import OidcSignIn

__all__ = ["OidcSignIn", "SignIn", "TokenSignIn"]
