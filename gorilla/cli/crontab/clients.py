"""Connects to the cluster with the settings that cron gives to a line."""

from gorilla.cli.settings import Settings
from gorilla.client import Client


def create_client(settings: Settings, deadline_s: float) -> Client:
    return Client(
        *settings.endpoints,
        token=None if settings.token_file else settings.text("token"),
        token_file=settings.token_file,
        ca_file=settings.text("ca_file"),
        cert_file=settings.text("cert_file"),
        key_file=settings.text("key_file"),
        deadline_s=deadline_s,
    )
