"""The run label of a scheduled job, which names a due time and its schedule."""


def scheduled_label(due: str, expression: str) -> str:
    """Return the run label for a due time; the cron expression makes it unique per schedule."""
    return f"{due} [{expression}]"


def parse_label_expression(label: str) -> str:
    """Return the cron expression in a label made by :func:`scheduled_label`."""
    return label.partition(" [")[2][:-1]
