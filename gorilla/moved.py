"""The import paths of earlier releases, and where each leads now.

When a module or a public name of ``gorilla.client`` or ``gorilla.wire`` moves, add a row:

- ``"old.module": "new.module"`` for a whole module. If the old one still exists, perhaps as a
  package, the names that it lacks are looked up in the new one.
- ``"old.module:Name": "new.module:Name"`` for one name. It goes before the row of its module.

A package that is gone needs a row, as does each of its modules. A module or package that still
exists, and has lost a name or a module, ends with ``keep_old_names(__name__)``.

This module is loaded only when an import or a name is not found.
"""

import contextlib
import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

from typing_extensions import override

from gorilla import keep_old_names

MOVED: Final = {
    "gorilla.client.areas_async": "gorilla.client._async.areas",
    "gorilla.client.areas_blocking": "gorilla.client._sync.areas",
    "gorilla.client.asking": "gorilla.client.core.retry",
    "gorilla.client.asking:Asker": "gorilla.client.core.retry:Requester",
    "gorilla.client.blocking": "gorilla.client.core.runner",
    "gorilla.client.blocking:each_now": "gorilla.client.core.pages:each_now",
    "gorilla.client.calls.asked": "gorilla.client.calls.options",
    "gorilla.client.client_async": "gorilla.client._async.client",
    "gorilla.client.client_blocking": "gorilla.client._sync.client",
    "gorilla.client.clock": "gorilla.client.core.clock",
    "gorilla.client.closing": "gorilla.client.core.shutdown",
    "gorilla.client.connections": "gorilla.client.transports.connections",
    "gorilla.client.ending": "gorilla.client.core.hold",
    "gorilla.client.ending:HeldBase": "gorilla.client.core.hold:HoldBase",
    "gorilla.client.ending:WhatToHold": "gorilla.client.core.hold:HoldRequest",
    "gorilla.client.ending:Wishes": "gorilla.client.core.hold:Callbacks",
    "gorilla.client.endpoints": "gorilla.client.core.endpoints",
    "gorilla.client.entered": "gorilla.client.core.entered_blocks",
    "gorilla.client.errands": "gorilla.client.core.cleanup",
    "gorilla.client.errands:Doubts": "gorilla.client.core.cleanup:UncertainReleases",
    "gorilla.client.errands:Errands": "gorilla.client.core.cleanup:Cleanup",
    "gorilla.client.errands:ErrandsLater": "gorilla.client.core.cleanup:BackgroundCleanup",
    "gorilla.client.errands:Numbers": "gorilla.client.core.cleanup:SeenFencingTokens",
    "gorilla.client.events_async": "gorilla.client._async.events",
    "gorilla.client.events_blocking": "gorilla.client._sync.events",
    "gorilla.client.events_following": "gorilla.client.core.events",
    "gorilla.client.events_reading": "gorilla.client.core.event_stream",
    "gorilla.client.events_reading:Told": "gorilla.client.core.event_stream:ServerEvent",
    "gorilla.client.held": "gorilla.client.core.view",
    "gorilla.client.holding": "gorilla.client.core.lease",
    "gorilla.client.holding:Standing": "gorilla.client.core.lease:LeaseState",
    "gorilla.client.http_aiohttp": "gorilla.client.transports.aiohttp",
    "gorilla.client.http_urllib3": "gorilla.client.transports.urllib3",
    "gorilla.client.keeping": "gorilla.client.core.keepalive",
    "gorilla.client.keeping_async": "gorilla.client._async.keepalive",
    "gorilla.client.keeping_async:KeepingTask": "gorilla.client._async.keepalive:KeepaliveTask",
    "gorilla.client.keeping_blocking": "gorilla.client._sync.keepalive",
    "gorilla.client.keeping_blocking:KeepingThread": (
        "gorilla.client._sync.keepalive:KeepaliveThread"
    ),
    "gorilla.client.kinds": "gorilla.client.core.kinds",
    "gorilla.client.kinds:Kept": "gorilla.client.core.kinds:RenewedHold",
    "gorilla.client.locks_async": "gorilla.client._async.locks",
    "gorilla.client.locks_blocking": "gorilla.client._sync.locks",
    "gorilla.client.making": "gorilla.client.core.setup",
    "gorilla.client.making_async": "gorilla.client._async.factory",
    "gorilla.client.making_blocking": "gorilla.client._sync.factory",
    "gorilla.client.names": "gorilla.client.transports.dns",
    "gorilla.client.options": "gorilla.client.core.options",
    "gorilla.client.owners": "gorilla.client.core.owners",
    "gorilla.client.owners:Holding": "gorilla.client.core.owners:RegisteredHold",
    "gorilla.client.paging": "gorilla.client.core.pages",
    "gorilla.client.patience": "gorilla.client.core.patience",
    "gorilla.client.plain_async": "gorilla.client._async.calls",
    "gorilla.client.plain_blocking": "gorilla.client._sync.calls",
    "gorilla.client.ports": "gorilla.client.core.ports",
    "gorilla.client.reasons": "gorilla.client.transports.reasons",
    "gorilla.client.refusals": "gorilla.client.core.refusals",
    "gorilla.client.session_life": "gorilla.client.core.session",
    "gorilla.client.slices": "gorilla.client.core.wait",
    "gorilla.client.slices:acquire": "gorilla.client.core.wait:acquire_in_slices",
    "gorilla.client.taking": "gorilla.client.core.acquire",
    "gorilla.client.transport": "gorilla.client.transports.common",
    "gorilla.wire.asking": "gorilla.wire.lock_requests",
    "gorilla.wire.bodies:CheckBody": "gorilla.wire.cluster:CheckBody",
    "gorilla.wire.bodies:ClusterBody": "gorilla.wire.cluster:ClusterBody",
    "gorilla.wire.bodies:HealthBody": "gorilla.wire.cluster:HealthBody",
    "gorilla.wire.bodies:HistoryHealthBody": "gorilla.wire.cluster:HistoryHealthBody",
    "gorilla.wire.bodies:LeaderBody": "gorilla.wire.cluster:LeaderBody",
    "gorilla.wire.bodies:MemberBody": "gorilla.wire.cluster:MemberBody",
    "gorilla.wire.bodies:ReadyBody": "gorilla.wire.cluster:ReadyBody",
    "gorilla.wire.bodies:SnapshotBody": "gorilla.wire.cluster:SnapshotBody",
    "gorilla.wire.bodies:SnapshotHealthBody": "gorilla.wire.cluster:SnapshotHealthBody",
    "gorilla.wire.bodies:SnapshotListBody": "gorilla.wire.cluster:SnapshotListBody",
    "gorilla.wire.looking": "gorilla.wire.lock_views",
    "gorilla.wire.membership:address_of": "gorilla.api.membership:address_of",
    "gorilla.wire.membership:optional_address_of": "gorilla.api.membership:_optional_address_of",
}


def spec_of(module: str) -> ModuleSpec | None:
    """Return how to import a module that is gone; None: there never was one."""
    if module not in MOVED and not _names_of(module):
        return None
    is_package = any(old.startswith(f"{module}.") for old in MOVED)
    return ModuleSpec(module, _Loader(), is_package=is_package)  # type: ignore[arg-type] # no ABC


def attribute(module: str, name: str) -> object:
    """Return what a module once had under ``name``.

    Raises:
        AttributeError: It never had such a name.

    """
    if name == "__all__":
        return _public_names(module)
    with contextlib.suppress(AttributeError):
        return getattr(*_place_of(module, name))
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _names_of(module: str) -> list[str]:
    return [old.partition(":")[2] for old in MOVED if old.startswith(f"{module}:")]


def _place_of(module: str, name: str) -> tuple[ModuleType, str]:
    new = MOVED.get(f"{module}:{name}") or MOVED.get(module)
    if new is None:
        raise AttributeError(name)
    new_module, _, new_name = new.partition(":")
    return importlib.import_module(new_module), new_name or name


def _public_names(module: str) -> list[str]:
    """Return what ``import *`` gives."""
    names = set(vars(sys.modules[module]))
    if module in MOVED:
        new = importlib.import_module(MOVED[module])
        names.update(getattr(new, "__all__", vars(new)))
    for name in _names_of(module):
        # It may have moved to a part whose extra is not installed.
        with contextlib.suppress(ModuleNotFoundError):
            _place_of(module, name)
            names.add(name)
    return sorted(name for name in names if not name.startswith("_"))


class _MovedModule(ModuleType):
    """A module that is gone. Assignments are passed on too, so that ``mock.patch`` takes effect."""

    @override
    def __setattr__(self, name: str, value: object) -> None:
        if self._passes_on(name):
            setattr(*_place_of(self.__name__, name), value)
        else:
            super().__setattr__(name, value)

    @override
    def __delattr__(self, name: str) -> None:
        if self._passes_on(name):
            delattr(*_place_of(self.__name__, name))
        else:
            super().__delattr__(name)

    def _passes_on(self, name: str) -> bool:
        module = self.__name__
        is_own = name.startswith("__") or f"{module}.{name}" in sys.modules
        return not is_own and (module in MOVED or f"{module}:{name}" in MOVED)


class _Loader:
    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _MovedModule(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        if name in MOVED:
            importlib.import_module(MOVED[name])  # a missing extra is an error of the import
        vars(module)["__dir__"] = lambda: _public_names(name)
        keep_old_names(name)
