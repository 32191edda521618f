"""Where commands keep what they must remember between two starts on one machine."""

import os
from pathlib import Path


def find_state_directory() -> Path:
    """Return the user's directory for Gorilla's state, which may not exist yet."""
    root = os.environ.get("XDG_STATE_HOME", "")
    if not root.startswith("/"):  # the XDG specification ignores relative paths
        root = os.path.expanduser("~/.local/state")  # noqa: PTH111 - never raises
    return Path(root, "gorilla")
