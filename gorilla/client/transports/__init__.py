"""One attempt over HTTP, blocking or with aiohttp, and its failures in the client's own terms."""

from gorilla import keep_old_names

keep_old_names(__name__)
