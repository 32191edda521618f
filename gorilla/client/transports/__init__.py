"""One attempt over HTTP, blocking or with aiohttp, and its failures in the client's own terms."""
