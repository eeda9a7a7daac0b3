"""MkDocs hook that adds the files outside `docs/` to the site, and renders diagrams locally.

The manual links to files such as `GLOSSARY.md` with relative paths, which work on GitHub. The hook
publishes each such file under `repository/` and rewrites the links. MkDocs then validates them like
any other link, including their anchors.
"""

import posixpath
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from pymdownx.superfences import fence_code_format

ROOT: Final = Path(__file__).resolve().parents[2]
REPOSITORY_PREFIX: Final = "repository/"
MERMAID: Final = ROOT / "build/mermaid.min.js"
"""Downloaded by `scripts/docs.py`. Without it, the site shows the source text of each diagram."""
MERMAID_URI: Final = "assets/mermaid.min.js"

_IMAGES: Final = (".png", ".jpg", ".gif", ".svg")
_LINK: Final = re.compile(
    r"^ *(?P<fence>```+).*?^ *(?P=fence)|`[^`]+`|(?<=\]\()(?P<path>[^\s#:()]+)(?=[#)])",
    re.MULTILINE | re.DOTALL,
)
"""Matches the path of a relative link. Code is matched first, so that links in it are skipped."""


def on_config(config: MkDocsConfig) -> None:
    """Mark Mermaid blocks as diagrams only if the script is available.

    The theme would otherwise load the script from a public CDN.
    """
    if MERMAID.exists():
        fence = {"name": "mermaid", "class": "mermaid", "format": fence_code_format}
        config.mdx_configs["pymdownx.superfences"] = {"custom_fences": [fence]}


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add each outside file that the navigation or a page refers to, directly or indirectly."""
    pending = [
        uri.removeprefix(REPOSITORY_PREFIX)
        for uri in _walk_nav_uris(config.nav)
        if uri.startswith(REPOSITORY_PREFIX)
    ]
    for page in files.documentation_pages():
        pending += _find_link_targets(f"docs/{page.src_uri}")
    while pending:
        path = pending.pop()
        if path.startswith("docs/") or files.get_file_from_path(_site_uri(path)):
            continue
        if path.endswith((".md", *_IMAGES)):
            files.append(File.generated(config, _site_uri(path), abs_src_path=str(ROOT / path)))
        else:
            files.append(File.generated(config, _site_uri(path), content=_render_source_page(path)))
        if path.endswith(".md"):
            pending += _find_link_targets(path)
    if MERMAID.exists():
        files.append(File.generated(config, MERMAID_URI, abs_src_path=str(MERMAID)))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Rewrite links from repository paths to site paths. Broken links are left for MkDocs."""
    uri = page.file.src_uri
    origin = (
        uri.removeprefix(REPOSITORY_PREFIX) if uri.startswith(REPOSITORY_PREFIX) else f"docs/{uri}"
    )

    def rewrite_link(match: re.Match[str]) -> str:
        target = _resolve_link(origin, match)
        return (
            posixpath.relpath(_site_uri(target), posixpath.dirname(uri) or ".")
            if target
            else match[0]
        )

    return _LINK.sub(rewrite_link, markdown)


def on_post_page(output: str, page: Page, **_: object) -> str:
    """Load the Mermaid script on the pages that have a diagram."""
    if '<pre class="mermaid">' not in output:
        return output
    script = "../" * page.url.count("/") + MERMAID_URI
    return output.replace("</head>", f'<script src="{script}"></script></head>', 1)


def _walk_nav_uris(navigation: object) -> Iterator[str]:
    if isinstance(navigation, str):
        yield navigation
    elif isinstance(navigation, dict | list):
        for entry in navigation.values() if isinstance(navigation, dict) else navigation:
            yield from _walk_nav_uris(entry)


def _find_link_targets(page: str) -> list[str]:
    matches = _LINK.finditer((ROOT / page).read_text("utf-8"))
    return [target for match in matches if (target := _resolve_link(page, match))]


def _resolve_link(page: str, match: re.Match[str]) -> str | None:
    """Return the repository path that a link on `page` refers to, or None if it does not exist."""
    if not match["path"]:
        return None
    path = posixpath.normpath(posixpath.join(posixpath.dirname(page), match["path"]))
    if path.startswith(("..", "/")) or not (ROOT / path).exists():
        return None
    readme = posixpath.normpath(f"{path}/README.md")
    return readme if (ROOT / readme).is_file() else path


def _site_uri(path: str) -> str:
    """Return the site path for a repository path."""
    if path.startswith("docs/"):
        return path.removeprefix("docs/")
    escaped_path = re.sub(r"(^|/)\.", r"\1_", path)  # MkDocs excludes names that start with a dot.
    return REPOSITORY_PREFIX + escaped_path + ("" if path.endswith((".md", *_IMAGES)) else ".md")


def _render_source_page(path: str) -> str:
    """Return a page that shows a source file. The search index leaves it out."""
    file = ROOT / path
    if file.is_dir():
        body = f"`{path}` is a folder in the source repository."
    else:
        language = "python" if file.suffix == ".py" else "text"
        body = f"``````{language}\n{file.read_text('utf-8')}\n``````"
    return f"---\nsearch:\n  exclude: true\n---\n\n# `{path}`\n\n{body}\n"
