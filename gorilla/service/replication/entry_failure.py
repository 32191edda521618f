"""The failure of a log entry that a bug keeps from being applied."""

from typing import NoReturn

from gorilla.domain.codec import FormatError


class EntryFailedError(Exception):
    """A readable entry raised an exception, and may have left the table half changed."""

    def __init__(self, index: int, cause: Exception) -> None:
        super().__init__(f"entry {index} can't be applied ({type(cause).__name__})")
        self.index = index


def raise_entry_failure(index: int, error: Exception) -> NoReturn:
    """Blame the entry for ``error``, unless another release or machine could apply the entry."""
    if isinstance(error, FormatError | MemoryError | OSError):
        raise error
    raise EntryFailedError(index, error) from error
