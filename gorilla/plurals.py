"""Numbers with their nouns, for messages."""


def counted(number: int, one: str, many: str | None = None) -> str:
    """Return a number with its noun: ``1 lock``, ``2 locks``."""
    return f"{number} {one if number == 1 else many or one + 's'}"
