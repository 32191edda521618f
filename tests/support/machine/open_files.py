"""Makes the calling process run out of open files."""

import resource
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def out_of_files() -> Iterator[None]:
    """Let every attempt to open a file fail with EMFILE; files that are open stay usable.

    This affects all threads, so keep the block short.
    """
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
