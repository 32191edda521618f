"""The logic of the client, without I/O: both faces run the same coroutines."""

from gorilla import keep_old_names

keep_old_names(__name__)
