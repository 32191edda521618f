"""Output of failed runs with its clean form, which all clients must agree on."""

TOKEN = "Zk3-Zk3_Zk3-Zk3_Zk3-Zk3_"

FAILURE_TEXTS: list[tuple[bytes | str, str]] = [
    (b"\n  no such table\n\tat line 3\r\n\n", "  no such table\n\tat line 3"),
    (b"10%\r20%\rfull", "10%\n20%\nfull"),
    (b"\x1b[1;31mred\x1b(B\x1b[m \x1b]8;;http://x\x1b\\link\x1b]0;title\x07", "red link"),
    (b"a\x00b\xffc\x08\x1b", "a\ufffdb\ufffdc\ufffd\ufffd"),
    ("a\udcffb\u202ec größer", "a\ufffdb\ufffdc größer"),
    ("at postgres://app:hunter2@db:5432/x.", "at postgres://app:***@db:5432/x."),
    ("redis://:a/b@c:d@cache and ftp://u:p@h", "redis://:***@cache and ftp://u:***@h"),
    ("amqp://u:hun\x1b[0mter\x002@h", "amqp://u:***@h"),
    (r'{"url":"mysql:\/\/u:hunter2@h"}', r'{"url":"mysql:\/\/u:***@h"}'),
    ("jdbc:x://h/d?user=u&sslPassword=hunter2&a=1", "jdbc:x://h/d?user=u&sslPassword=***&a=1"),
    ("GET https://h/run?code=Zk3xT9qLm2Vb7RwYp0Hs&a=1 500", "GET https://h/run?code=***&a=1 500"),
    ("url: '/x?a=1&amp;f[h]=0123456789abcdef0123' (", "url: '/x?a=1&amp;f[h]=***' ("),
    ("/x?Zk3xT9qLm2Vb7RwYp0Hs== /x?s=Zk3x-T9qL_m2%2Bb7R/w==", "/x?*** /x?s=***"),
    ("/x?to=/y?id=0b5f1c2e-1111-4222-8333-444444444444", "/x?to=/y?id=***"),
    ("/x?action=Export2025&f=shop-2025-05-04.sql", "/x?action=Export2025&f=shop-2025-05-04.sql"),
    ("/x?a=characteristically&n=1234567890123456", "/x?a=characteristically&n=1234567890123456"),
    ("ssh://git@host:22/x, http://h:80/ a@b", "ssh://git@host:22/x, http://h:80/ a@b"),
    (f"Bearer gorilla_{TOKEN}, gorilla_jobs", "Bearer gorilla_***, gorilla_jobs"),
    (f"+ GORILLA_LOCK_TOKEN={TOKEN} x", "+ GORILLA_LOCK_TOKEN=*** x"),
    (f"{{'GORILLA_SESSION': '{TOKEN}', 'A': 'b'}}", "{'GORILLA_SESSION': '***', 'A': 'b'}"),
    (rf"{{\"GORILLA_LOCK_TOKEN\":\"{TOKEN}\"}}", r"{\"GORILLA_LOCK_TOKEN\":\"***\"}"),
    (f"GORILLA_TOKEN: {TOKEN}\nGORILLA_TOKEN='{TOKEN}'", "GORILLA_TOKEN: ***\nGORILLA_TOKEN=***"),
    ("sh: GORILLA_TOKEN: unbound variable", "sh: GORILLA_TOKEN: unbound variable"),
    ("> Authorization: Bearer a.b-c= sent", "> Authorization: Bearer *** sent"),
    ("{'authorization': 'bearer abc'}", "{'authorization': 'bearer ***'}"),
    (f"PUT http://h/api/v1/sessions/{TOKEN}: 503", "PUT http://h/api/v1/sessions/***: 503"),
]
