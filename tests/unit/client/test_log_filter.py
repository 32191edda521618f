"""What urllib3 logs of our requests."""

import logging

import pytest

from gorilla.client.transports import log_filter


@pytest.mark.parametrize(
    ("path", "shown"),
    [
        ("/api/v1/locks/a%2Fb/tOkEn", "/api/v1/locks/a%2Fb/…"),
        ("/api/v1/locks/db/tOkEn?failed=true", "/api/v1/locks/db/…?failed=true"),
        ("/behind/a/proxy/api/v1/sessions/tOkEn", "/behind/a/proxy/api/v1/sessions/…"),
        ("/api/v1/groups/tOkEn", "/api/v1/groups/…"),
        ("/api/v1/locks/db", "/api/v1/locks/db"),
        ("/of/another/program/tOkEn", "/of/another/program/tOkEn"),
    ],
)
def test_paths_are_logged_without_their_secrets(path, shown, caplog):
    log_filter.install()
    log_filter.install()
    caplog.set_level(logging.DEBUG)

    logging.getLogger("urllib3.connectionpool").debug('"%s %s" %s', "PUT", path, 200)

    assert caplog.messages == [f'"PUT {shown}" 200']
