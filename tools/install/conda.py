"""Installs conda-forge packages without conda, using the library py-rattler."""

import asyncio
import contextlib
import importlib
import shutil
import ssl
import sys
import tempfile
import urllib.request
from pathlib import Path
from typing import Final

from tools.install import InstallError
from tools.install.packages import LOCK_FILES_DIRECTORY, install_locked

INDEX_URL: Final = "https://conda.anaconda.org/conda-forge/noarch/repodata.json.zst"
REACHABILITY_TIMEOUT_S: Final = 20.0
INSTALL_TIMEOUT_S: Final = 1_800.0


class CondaForge(contextlib.ExitStack):
    """An installer of conda-forge packages. It fetches py-rattler lazily, and cleans up on exit."""

    def __init__(self, environment: Path) -> None:
        super().__init__()
        self._environment = environment
        self._scratch: str | None = None
        self._failure: InstallError | None = None

    def install(self, wanted: str, target: Path) -> None:
        """Install a package, such as ``postgresql=18``, with its libraries in its own directory.

        Raises:
            InstallError: The installation failed; partial files were removed.

        """
        scratch = self._ensure_rattler()
        for is_last in (False, True):  # a download may be interrupted
            shutil.rmtree(target, ignore_errors=True)
            try:
                asyncio.run(asyncio.wait_for(_install(wanted, target, scratch), INSTALL_TIMEOUT_S))
            except Exception as error:  # py-rattler's errors have no common base class
                if is_last or isinstance(error, TimeoutError):
                    shutil.rmtree(target, ignore_errors=True)
                    reason = " ".join(str(error).split()) or "it took too long"
                    raise InstallError(f"conda-forge: {reason}") from error
            else:
                return

    def _ensure_rattler(self) -> str:
        if self._failure is not None:
            raise self._failure
        if self._scratch is None:
            try:
                _check_reachable()
                scratch = self.enter_context(tempfile.TemporaryDirectory(dir=self._environment))
                install_locked(LOCK_FILES_DIRECTORY / "conda.txt", "--quiet", "--target", scratch)
            except InstallError as error:
                self._failure = error
                raise
            sys.path.insert(0, scratch)
            self.callback(sys.path.remove, scratch)
            self._scratch = scratch
        return self._scratch


def _check_reachable() -> None:
    """Fail quickly if conda-forge is unreachable; py-rattler would retry for minutes."""
    request = urllib.request.Request(INDEX_URL, method="HEAD")
    try:
        urllib.request.urlopen(request, timeout=REACHABILITY_TIMEOUT_S).close()  # noqa: S310 - it is https
    except OSError as error:
        reason = getattr(error, "reason", error)
        # Any HTTP response will do, and py-rattler may trust other CAs than Python does.
        if isinstance(reason, OSError) and not isinstance(reason, ssl.SSLError):
            raise InstallError(f"conda-forge can't be reached: {reason}") from error


async def _install(wanted: str, target: Path, scratch: str) -> None:
    rattler = importlib.import_module("rattler")
    packages = await rattler.solve(
        ["conda-forge"],
        [wanted],
        gateway=rattler.Gateway(cache_dir=Path(scratch, "index")),
        platforms=[rattler.Subdir.current(), "noarch"],
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(packages, target, cache_dir=Path(scratch, "files"), show_progress=False)
