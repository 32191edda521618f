"""The API document, made from the declared routes, and its page at ``/docs``."""
