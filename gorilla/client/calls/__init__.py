"""Every operation of the API as a :class:`Call`: what to send, and how to read the answer."""

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, new_key

__all__ = ["Call", "new_key"]


keep_old_names(__name__)
