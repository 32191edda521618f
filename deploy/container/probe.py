#!/usr/bin/env python3
"""The container's health check: queries its node, with or without TLS, and exits with 0 or 1.

gorilla-probe           whether the node lives (/_health)
gorilla-probe /_ready   whether it should get requests
"""

import http.client
import ssl
import sys

PORT = 4000
REQUEST_TIMEOUT_S = 2.0


def main() -> int:
    """Request the path from the command line, and print the reason if the check fails."""
    path = sys.argv[1] if len(sys.argv) > 1 else "/_health"
    # The node is in this container, so its certificate needs no verification.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    response = failure = ""
    connections = [
        connection
        for host in ("127.0.0.1", "::1")  # a node that listens on [::] has no IPv4
        for connection in (
            http.client.HTTPConnection(host, PORT, timeout=REQUEST_TIMEOUT_S),
            http.client.HTTPSConnection(host, PORT, timeout=REQUEST_TIMEOUT_S, context=tls),
        )
    ]
    for connection in connections:
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            if answer.status == http.HTTPStatus.OK:
                return 0
            response = response or f"{answer.status}: {answer.read().decode(errors='replace')}"
        except (OSError, http.client.HTTPException) as error:
            failure = failure or f"no response: {error}"
        finally:
            connection.close()
    sys.stderr.write(f"gorilla-probe: {path}: {response or failure}\n")
    return 1


if __name__ == "__main__":
    sys.exit(main())
