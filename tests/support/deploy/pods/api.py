"""The imitated components' access to the API server: watched objects, and writes."""

import json
import threading
import urllib.error
from collections.abc import Callable

from tests.support.deploy.kubernetes import ControlPlane

LIFETIME_S_MAX = 7_200


def in_background(work: Callable, *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Api:
    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._objects: dict[str, dict[tuple[str, str], dict]] = {}

    def watch(self, path: str, react: Callable[[dict], None] = lambda _: None) -> None:
        """Keep a copy of the objects at ``path``, and call ``react`` for each new object."""
        known = self._objects[path.rpartition("/")[2]] = {}
        query = f"watch=1&resourceVersion=0&timeoutSeconds={LIFETIME_S_MAX}"
        events = self._plane.open(f"{path}?{query}", timeout_s=LIFETIME_S_MAX)

        def follow() -> None:
            for event in map(json.loads, events):
                metadata = event["object"]["metadata"]
                key = metadata["namespace"], metadata["name"]
                known[key] = event["object"]
                if event["type"] == "DELETED":
                    del known[key]
                elif event["type"] == "ADDED":
                    in_background(react, event["object"])

        in_background(follow)

    def get(self, kind: str, namespace: str, name: str) -> dict | None:
        return self._objects[kind].get((namespace, name))

    def all(self, kind: str) -> list[dict]:
        return list(self._objects[kind].values())

    def write(self, method: str, path: str, body: dict) -> dict:
        """Send a request. A refusal is only logged: the object may be gone or replaced."""
        try:
            with self._plane.open(path, body, method=method) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            print(method, path, error.read(), flush=True)
            return {}
