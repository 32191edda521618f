"""Operations of the API as a :class:`Call` each: what to send, and how to read the answer.

A simple call that only one method of the client makes can stand in that method, in ``_async/``.
"""

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, new_key

__all__ = ["Call", "new_key"]


keep_old_names(__name__)
