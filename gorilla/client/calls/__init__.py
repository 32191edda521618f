"""The API's operations, each as a :class:`Call`: the request, and how to decode the response.

A simple call that only one method of the client uses may be built in that method, in ``_async/``.
"""

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, new_idempotency_key

__all__ = ["Call", "new_idempotency_key"]


keep_old_names(__name__)
