"""The client for asyncio."""

from gorilla import keep_old_names

keep_old_names(__name__)
