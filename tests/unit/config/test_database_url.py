"""Parsing of database URLs as users and providers write them, and the errors for invalid ones."""

import pytest
from psycopg import pq

from gorilla.config.database_url import LIBPQ_OPTIONS, OPTION_CHOICES, read_database_url


# Every part of a password here has an X.
@pytest.mark.parametrize(
    "text",
    [
        "postgresql://me:X@X@db/locks",
        "postgresql://me:X@X/X@db/locks",
        "postgresql://me:X@X/X?X@db/locks",
        "postgresql://me:X@X/X?X=X@db/locks",
        "postgresql://me:X@X?X@db/locks",
        "postgresql://me:X@X,X:1X@db/locks",
        "postgresql://me:X@[X@db/locks",
        "postgresql://me:X@db:portX/locks",
        "postgresql://me:X@db",
        "postgresql://me:X%00X@db/locks",
        "postgresql://db/locks?password=X&X=X",
        "postgresql://db/locks?password=X&X",
        "postgresql://me:X",
        "mysql://me:X@db/locks",
        "me:X@db/locks",
        "host=db password=X dbname=locks",
        "X",
        "",
    ],
)
def test_a_malformed_url_is_rejected_without_revealing_the_password(text):
    with pytest.raises(ValueError, match="the database URL") as refused:
        read_database_url(text)

    assert "X" not in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("postgresql://db/locks?pgbouncer=true", "'pgbouncer'"),
        ("postgresql://db/locks?connect_timeout=10s", "a number for connect_timeout"),
        ("postgresql://db/locks?keepalives_idle=1m", "a number for keepalives_idle"),
        ("postgresql://db/locks?sslmode=REQUIRE", "value for sslmode: write one of disable, allow"),
        ("postgresql://db/locks?target_session_attrs=rw", "write one of any, read-write"),
        ("postgresql://db:99999/locks", "an invalid port"),
        ("postgresql://db:0/locks", "an invalid port"),
        ("postgresql:///locks?host=a,b,c&port=1,2", "as many ports as hosts"),
        ("postgresql://db", "does not name a database"),
        (
            "postgresql://db/locks?sslrootcert=system&sslmode=require",
            "only with sslmode=verify-full",
        ),
    ],
)
def test_an_option_that_libpq_would_reject_is_reported_by_name(text, told):
    with pytest.raises(ValueError, match=told):
        read_database_url(text)


def test_the_known_options_are_those_of_libpq_except_replication():
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}

    assert LIBPQ_OPTIONS | {"replication"} == known


@pytest.mark.parametrize(
    ("option", "value"),
    [(name, value) for name in OPTION_CHOICES for value in (*OPTION_CHOICES[name], "none")],
)
def test_option_values_are_accepted_or_rejected_as_libpq_does(option, value, tmp_path):
    # The socket directory is empty: libpq validates the options, and finds no server.
    where = f"host={tmp_path} dbname=locks {option}={value}".encode()
    said = pq.PGconn.connect(where).error_message.decode()

    assert ("invalid" in said) == (value not in OPTION_CHOICES[option]), said


@pytest.mark.parametrize("value", ["10", "0", "-1", "2.5", "%2010"])
def test_a_connect_timeout_that_the_driver_accepts_is_accepted(value):
    url = f"postgresql://db/locks?connect_timeout={value}"

    assert read_database_url(url)["connect_timeout"] == value.replace("%20", " ")
