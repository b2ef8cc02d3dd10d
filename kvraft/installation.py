"""Tells users how to install an extra into this environment, from the source of this installation.

kvraft is not on PyPI, so its bare name would ask the index for somebody else's package. Installers
record the source in `direct_url.json` (PEP 610).
"""

import json
import os
import shlex
import sys
from importlib.metadata import PackageNotFoundError, distribution
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname


def extra_advice(extras: str) -> str:
    """Return the advice for missing extras, such as "server,cli". It ends with a shell command."""
    try:
        requirement = _requirement(json.loads(_recorded("direct_url.json")), f"[{extras}]")
    except ValueError, LookupError, TypeError:  # the record is absent or malformed
        requirement = None
    if requirement is None:
        command = install_command(f"/path/to/kvraft[{extras}]")
        return f"with the path of your checkout or wheel of kvraft, run: {command}"
    return f"run: {install_command(*requirement)}"


def install_command(*arguments: str) -> str:
    """Return a shell command that installs into this environment, whichever one is activated."""
    if _recorded("INSTALLER").strip() == "uv":
        installer = ["uv", "pip", "install", "--python", sys.executable]
    elif find_spec("pip") is not None:
        installer = [sys.executable, "-P", "-m", "pip", "install"]
    else:
        installer = ["pip", "--python", sys.executable, "install"]
    return " ".join(map(_quoted, [*installer, *arguments]))


def _recorded(name: str) -> str:
    """Return a file of kvraft's package metadata, or "" if there is none."""
    try:
        return distribution("kvraft").read_text(name) or ""
    except PackageNotFoundError:
        return ""


def _requirement(source: dict[str, Any], extras: str) -> list[str] | None:
    """Return the installer's arguments for a recorded source, or None if it cannot be named."""
    url, subdirectory = urlsplit(source["url"]), source.get("subdirectory")
    if url.query:  # it may be a credential, and the URL may not work without it
        return None
    user, _, host = url.netloc.rpartition("@")
    if user == "git":  # the usual account for SSH, which is no secret
        host = url.netloc
    if url.scheme == "file":
        path = Path(url2pathname(url.path))
        if not os.path.exists(path):  # noqa: PTH110 - unlike Path.exists, it never raises
            return None
        if "vcs_info" not in source and not subdirectory:
            editable = ["-e"] if source.get("dir_info", {}).get("editable") else []
            return [*editable, f"{path}{extras}"]
    # pip records a local repository's path without escapes, but a space would end the URL.
    address = f"{url.scheme}://{host}{url.path.replace(' ', '%20')}"
    if vcs := source.get("vcs_info"):
        address = f"{vcs['vcs']}+{address}@{vcs['commit_id']}"
    return [f"kvraft{extras} @ {address}{f'#subdirectory={subdirectory}' if subdirectory else ''}"]


def _quoted(word: str) -> str:
    if os.name == "nt":  # cmd.exe has no single quotes
        return f'"{word}"' if " " in word or "[" in word else word
    return shlex.quote(word)
