"""A failure text hides the secrets of the command line, and nothing that a reader needs."""

import pytest

from gorilla.cli.run.line_secrets import find_line_secrets
from gorilla.wire.failure_text import FAILURE_BYTES_MAX, clean_failure_text

VARIABLES = {
    "PATH": "/usr/bin:/bin",
    "HOME": "/srv/anna",
    "PWD": "/srv/shop",
    "OLDPWD": "/srv",
    "SSH_AUTH_SOCK": "/run/agent",
    "GORILLA_TOKEN_FILE": "/etc/gorilla/token",
    "GORILLA_FENCING_TOKEN": "2025",
    "GOOGLE_APPLICATION_CREDENTIALS": "/etc/shop.json",
    "USE_AUTH": "true",
}


def clean(output, line="true", *, is_cut=False, **variables):
    secrets = find_line_secrets(["/bin/sh", "-c", line], VARIABLES | variables)
    return clean_failure_text(output, secrets, is_cut=is_cut)


@pytest.mark.parametrize(
    "shape",
    [
        "mysqldump -p{} shop",
        "./dump -p{} shop",
        "cd /srv&&PGPASSWORD={} pg_dump shop",
        "export MYSQL_PWD={}; ./dump",
        "OPTIONS=-p{} ./dump",
        "./send --password={} --all",
        "./send --api-key {} --all",
        "./send -password {} --all",
        "java -Ddb.password={} -jar shop.jar",
        "sshpass -p {} ssh -p 2222 db",
        "redis-cli -a {} save",
        "curl -fsSu anna:{} https://example.com/run",
        "curl --user=anna:{} https://example.com/run",
        "sqlplus scott/{}@shop",
    ],
)
@pytest.mark.parametrize(
    "secret", ["Zq7Zq8", "'Zq7 Zq8'", '"Zq7\\"Zq8"', r"Zq7\ Zq8", r"'Zq7'\''Zq8'", "'Zq7$Zq8;'"]
)
def test_a_quoted_line_keeps_everything_but_its_secret(shape, secret):
    if shape.startswith(("sqlplus", "OPTIONS")):
        secret = secret.replace(" ", "#").replace(";", "#")
    line = shape.format(secret)

    text = clean(f"Killed {line}", line)

    assert text.translate(str.maketrans("", "", "'\"")) == f"Killed {shape.format('***')}"


@pytest.mark.parametrize(
    "shape",
    [
        "./dump -p{}(x9 shop",
        "./dump -pa&{} shop",
        "./dump --password='{}",
        "mysql -p{}>dump.sql",
        "ssh db \"sudo sh -c 'mysql -p{} shop'\"",
        "curl -H 'X-Api-Key: {}' https://example.com",
        "curl -H 'Authorization: Basic {}' https://example.com",
        "curl -H 'Cookie: a=b; session={}' https://example.com",
        'curl -d \'{{"user": "anna", "apiKey": "{}"}}\' https://example.com',
        "curl 'https://example.com/cron?a=b&key={}&c=d'",
        "curl https://hooks.example.com/services/T0/B0/{0}{0}{0}",
        "curl https://example.com/ping/0b5f1c2e-1111-4222-8333-{}444444",
        "git pull https://{0}{0}{0}@example.com/shop",
        "psql 'host=db password={} dbname=shop'",
        "openssl enc -pass pass:{}",
        "A={}; mysql -p$A",
        "ssh db /srv/dump -p{}",
        "./dump --dsn=anna:{}@db/shop",
        "./dump --creds anna:{}",
        "./send --pwd {} --all",
        "./send --authkey={} --all",
        "DBPWD={} ./dump",
        "PASSWORD_SQL_SERVER={} ./dump",
        "DB_PASS_BACKUP_HOST={} ./dump",
        "PWD_SQL_SERVER={} ./dump",
        "SECRET_BACKUP_HOST={} ./dump",
        "TOKEN_BUILD_SERVER={} ./dump",
        "API_KEY_MAIL_SERVER={} ./dump",
        "SECRETKEY={} ./dump",
        "VAULT_SECRET_ID={} ./dump",
    ],
)
def test_other_places_of_a_secret_are_recognised(shape):
    line = shape.format("Zq7Zq8")

    assert "Zq" not in clean(f"Killed {line}", line)


@pytest.mark.parametrize(
    ("line", "variables", "output", "expected"),
    [
        ("./dump", {"DB_PASS": "it's 42"}, r"+ login 'it'\''s 42' db", "+ login '***' db"),
        ("./dump", {"DB_PASS": "a b&c"}, r"a\ b\&c a%20b%26c", "*** ***"),
        ("./dump", {"DB_PASS": "Zähler"}, r"$'Z\303\244hler'", "$'***'"),
        ("./dump", {"DB_PASS": "Z\udce4hler"}, b"Z\xe4hler: not found", "***: not found"),
        (
            "./dump",
            {"DB": "pg://u:Zq7%40x@db/shop"},
            "bad: Zq7@x at db/shop",
            "bad: *** at db/shop",
        ),
        ("./dump", {"SSH_KEY": "BEGIN\nZq7/Zq8\nEND"}, "bad line Zq7/Zq8", "bad line ***"),
        (
            'mysql -p"$A" $B',
            {"A": "open", "B": "shop"},
            "+ mysql -popen shop",
            "+ mysql -p*** shop",
        ),
        ("wget 'http://h/?code=Zq7Zq8Zq7Zq8Zq7%2B'", {}, "bad Zq7Zq8Zq7Zq8Zq7+", "bad ***"),
        ("wget $URL", {"URL": "http://h/x?Zq7Zq8Zq7Zq8Zq7Z"}, "bad Zq7Zq8Zq7Zq8Zq7Z", "bad ***"),
        ("wget http://h/Zq7Zq8-Zq7Zq8_Zq7/x", {}, "/Zq7Zq8-Zq7Zq8_Zq7/x", "/***/x"),
        ("PGPASSWORD=a1 dump", {}, "PGPASSWORD=a1 dump: a1", "PGPASSWORD=*** dump: a1"),
        ("PGPASSWORD=postgres dump", {}, "postgresql: postgres", "postgresql: ***"),
        ("PGPASSWORD=token dump", {}, "/a?token=other", "/a?***=***"),
    ],
)
def test_a_secret_is_hidden_in_the_form_in_which_it_is_printed(line, variables, output, expected):
    assert clean(output, line, **variables) == expected


@pytest.mark.parametrize(
    "line",
    [
        "mkdir -pv /srv/shop && cp -pr /srv/anna /usr/bin:/bin /run/agent /etc/shop.json true",
        "find /srv -path old -prune -o -print0 | tar -pczf shop-2025.tgz -T -",
        "ssh -p2222 db pg_dump -p 5432 --no-password shop",
        "mysql -p shop --password --all-databases",
        "docker run -u 1000:1000 -p8080 shop",
        "./send --password-file /etc/gorilla/token --key $HOME/shop.pem --bypass cache",
        'PGPASSWORD="$(cat /etc/password)" PGUSER=anna pg_dump shop',
        'mysql -p"$DB_PASSWORD" shop',
        "curl https://anna@auth:8080/backups/shop-2025-05-04-database.sql.gz?format=plain",
        "rsync -a shop anna@db:/backups/shop",
        "zfs snapshot tank/shop@daily",
        "docker run example.com/shop/dump@sha256:0a1b",
        "AUTH_HOST=login.example.com KEY_SERVER=keys TOKEN_TIMEOUT=3600 ./send --auth-method ldap",
        "PWD=/srv/shop ./send --pwd /srv/anna --access-key-id anna",
    ],
)
def test_paths_flags_and_ordinary_words_stay_readable(line):
    assert clean(line, line) == line


def test_no_part_of_a_secret_survives_either_cut():
    secret = "Zq1 Zq2 Zq3"

    for cut in range(len(secret)):
        padded = f"{secret} {'.' * (FAILURE_BYTES_MAX - cut - 1)}"
        assert not {*"Zq123"} & {*clean(padded, DB_PASSWORD=secret)}
        rest = clean(f"{secret[cut:]} a b c is wrong", is_cut=True, DB_PASSWORD=secret)
        assert (rest.endswith("c is wrong"), {*"Zq123"} & {*rest}) == (True, set())


@pytest.mark.parametrize(
    "unit", ["key=", "a", "A", "a:", "'", '"\\', "://", "http://", "-p$A ", "key='a ", "a.", "A="]
)
def test_a_long_line_of_near_matches_is_read(unit):
    """With a quadratic step, this would run into the timeout of the test."""
    line = unit * (120_000 // len(unit) // (10 if " " in unit else 1))

    assert clean("the end", line, A="x" * 50_000) == "the end"
