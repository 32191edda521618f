"""Recognises the secrets in a command line and its variables, so that a failure text can hide them.

A shell that reports a killed program or a syntax error quotes the line. So the line is read without
a shell's grammar, which would refuse exactly the lines that get quoted.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final
from urllib.parse import quote, unquote

from gorilla.wire.failure_text import KnownSecret, find_query_secrets, is_random

_NESTING_MAX: Final = 4
"""How deep quoted lines are followed, as in ``-c 'ssh db "mysql -pSECRET"'``."""

_DISTINCT_CHARS_MIN: Final = 4
"""A shorter value is hidden only after its option or name, since it may be in any other text."""

# Patterns are compiled on first use. Closing quotes are optional, so no pattern scans twice.
_QUOTED: Final = r"""'[^']*'?|"(?:\\.|[^"\\])*"?|\\."""
_WORD_PATTERNS: Final = (
    rf"(?s)(?:{_QUOTED}|[^\s;&|()<>])+|[;&|]",
    rf"(?s)(?:{_QUOTED}|[^\s;]|;(?=\S))+|;",
)
"""The words as a shell splits them, and as meant by somebody who forgot to quote a password."""
_QUOTING_PATTERN: Final = r"""(?s)'([^']*)'?|"((?:\\.|[^"\\])*)"?|\\(.)"""
_ASSIGNMENT_PATTERN: Final = r"(?s)([A-Za-z_]\w*)=(.*)"
_REFERENCE_PATTERN: Final = r"\$\{?(\w+)\}?"
_LINE_OPTION_PATTERN: Final = r"-[a-z]*c|--command"

_PAIR_PATTERN: Final = r"""(?<![\w./@-])([\w.-]++)[\\"']*+ *+(=|:(?!//)) *+"""
_PAIR_VALUE_PATTERN: Final = r"""(?i:bearer +|basic +)?(?:"[^"]*|'[^']*|[^\s&;,"']*)"""
_SCHEME_PATTERN: Final = r"""(?i)["']?(?:(?:bearer|basic|token) +)?"""
_SENSITIVE_NAME_PATTERN: Final = (
    r"(?:passw(?:or)?d|passphrase|(?<!by)(?<!ask)pass|secret|token)_"
    r"|(?:api|app|access|auth|private|secret)key_"
    r"|_(?:pw|passin|passout|bearer|authorization|cookie|sig|signature)_|[^_]_pwd_|^_pwd_."
)
_KEY_NAME_PATTERN: Final = r"_(?:key|auth|creds|credentials?)_|pwd_"
"""Names whose value may also be a path, such as that of a file with the secret."""
_HARMLESS_NAME_PATTERN: Final = (
    r"^_(?:no|ask|skip)_|_fencing_|(?<!secret)_id_$"
    r"|_(?:file|path|dir|sock|jar|name|user|type|url|command|cmd|stdin|env|ttl)_$"
    r"|_(?:port|mode|method|timeout)_$"
    r"|^(?!.*(?:pass|pwd?_|secret|token|api_?key)).*_(?:host|server)_$"
)
_PATH_PATTERN: Final = r"(?:\.{0,2}|~|\$\{?\w+\}?)/[\w./-]*"
_SWITCH_PATTERN: Final = r"(?i)true|false|none|null"
_PUBLIC_VARIABLES: Final = frozenset({"HOME", "LOGNAME", "OLDPWD", "PATH", "PWD", "SHELL", "USER"})

_URL_PATTERN: Final = r"(?<=://)\S+"
_WEB_URL_PATTERN: Final = r"https?://[^\s/]*([^\s?]*)"
_LOGIN_PATTERN: Final = r"(?:--[\w-]+=)?[\w.-]+[:/](?!/)(.+)@(?!sha256:)"
"""``user:password@host`` without a scheme, and Oracle's ``user/password@database``."""

_PASSWORD_OPTIONS: Final = {
    r"mysql\w*|mariadb[\w-]*|mydumper|7z[ar]?|(?:un)?rar": ("-p",),
    r"sshpass|mongo\w*|login|cqlsh|cypher-shell": ("-p", "-p "),
    r"(?:redis|valkey)-cli": ("-a ",),
    r"sqlcmd|bcp|ipmitool|(?:un)?zip|mosquitto_\w+": ("-P", "-P "),
    r"ldap\w+": ("-w", "-w "),
    r"openssl": ("-k ",),
    r"scp|rsync|find|tar|cp|mkdir|zfs|psql|pg_\w+": (),
}
"""By program, the short options for a password; after a space, the next word is the value."""
_LOGIN_OPTIONS: Final = {
    r"curl|lftp": ("-u", "-U", "--user", "--proxy-user"),
    r"smbclient": ("-U", "--user"),
}
"""By program, the options whose value is a user and a password."""
_OTHER_P_PATTERN: Final = r"-p(?:[A-Za-z]{0,3}|[\d:]{1,5}|ass(?:word|wd|in|out)(?:=.*)?)"
"""Flags, a port, or a long option with one dash."""


def find_line_secrets(words: Sequence[str], variables: Mapping[str, str]) -> set[KnownSecret]:
    """Return the secrets in a command's words, in the lines within them, and in its variables."""
    search = _SecretSearch(variables)
    search.scan_words(words, 0)
    for name in variables.keys() - _PUBLIC_VARIABLES:
        search.scan_words([f"{name}={variables[name]}"], 0)
    return search.secrets


class _SecretSearch:
    """Collects the secrets of one command."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self.secrets: set[KnownSecret] = set()
        self._variables = {k: v for k, v in variables.items() if k not in _PUBLIC_VARIABLES}
        self._scanned_lines: set[str] = set()

    def scan_words(self, words: Sequence[str], depth: int) -> None:
        program = ""
        for before, word in zip(["", *words], words, strict=False):
            if re.fullmatch(_LINE_OPTION_PATTERN, before) and " " in word:
                self._scan_line(word, depth)
                continue
            for context, value in _find_in_word(program, before, word):
                self._add(context, value)
            if assignment := re.fullmatch(_ASSIGNMENT_PATTERN, word):
                self._variables[assignment[1]] = assignment[2]
                self._scan_line(assignment[2], depth)
            elif " " in word:
                self._scan_line(word, depth)
            program = _follow_program(program, word)

    def _scan_line(self, line: str, depth: int) -> None:
        if depth == _NESTING_MAX or line in self._scanned_lines:
            return
        self._scanned_lines.add(line)
        for pattern in _WORD_PATTERNS:
            self.scan_words([*map(_unquote_word, re.findall(pattern, line))], depth + 1)

    def _add(self, context: str, value: str) -> None:
        """Add a value that follows ``context``, and the values of the variables that it names."""
        if value.startswith(("$(", "`")) or value == "$":
            return  # the secret is the output of a command
        for name in re.findall(_REFERENCE_PATTERN, value):
            # Each value is added once, because a line may name a long one many times.
            self.secrets.update(_list_forms(context, self._variables.pop(name, "")))
        if not re.fullmatch(r"\$\{?[A-Z_][A-Z0-9_]*\}?", value):
            self.secrets.update(_list_forms(context, value))


def _unquote_word(word: str) -> str:
    return re.sub(
        _QUOTING_PATTERN,
        lambda part: part[1] or part[3] or re.sub(r'\\([$`"\\])', r"\1", part[2] or ""),
        word,
    )


def _follow_program(program: str, word: str) -> str:
    """Return the program to which the options after ``word`` belong, if it is a known one."""
    name = word.rpartition("/")[2]
    if any(re.fullmatch(pattern, name) for pattern in (*_PASSWORD_OPTIONS, *_LOGIN_OPTIONS)):
        return name
    return "" if name in {";", "&", "|", "ssh"} else program


def _find_options(table: Mapping[str, tuple[str, ...]], program: str) -> tuple[str, ...] | None:
    return next((table[pattern] for pattern in table if re.fullmatch(pattern, program)), None)


def _find_in_word(program: str, before: str, word: str) -> Iterator[tuple[str, str]]:
    """Yield each secret of a word, after the text that precedes it on the line."""
    yield from _find_option_values(program, before, word)
    yield from _find_logins(program, before, word)
    yield from _find_named_values(word)
    yield from _find_url_secrets(word)


def _find_option_values(program: str, before: str, word: str) -> Iterator[tuple[str, str]]:
    options = _find_options(_PASSWORD_OPTIONS, program)
    is_long_option = re.fullmatch(r"--?[a-z][a-z0-9_-]+", before) and before != "--pass-token"
    is_value = f"{before} " in (options or ()) or (is_long_option and _is_secret(before, word))
    if is_value and not word.startswith(("-", ";", "&", "|", ">", "<")):
        yield f"{before} ", word
    option, value = word[:2], word[2:]
    # A wrapper script may pass -p on to mysql.
    is_likely = option == "-p" and not re.fullmatch(_OTHER_P_PATTERN, word)
    if is_likely if options is None else option in options:
        yield option, value


def _find_logins(program: str, before: str, word: str) -> Iterator[tuple[str, str]]:
    options = _find_options(_LOGIN_OPTIONS, program) or ()
    is_curl_cluster = program == "curl" and re.fullmatch(r"-[A-Za-z]+u", before)
    if before in options or is_curl_cluster or word.startswith(options):
        if login := re.match(r"(?s)([^:%,]*[:%,])(.*)", word):
            yield login[1], login[2]
    # The snapshot pool/data@daily looks like Oracle's login.
    elif program != "zfs" and " " not in word and (login := re.match(_LOGIN_PATTERN, word)):
        yield word[: login.start(1)], login[1]


def _find_named_values(word: str) -> Iterator[tuple[str, str]]:
    """Find assignments, long options, headers, and the fields of queries and JSON."""
    end = 0
    for pair in re.finditer(_PAIR_PATTERN, word):
        if pair.start() < end or not _is_secret(pair[1]):
            continue
        found = re.compile(_PAIR_VALUE_PATTERN).match(word, pair.end())
        assert found is not None
        end = found.end()
        for value in {found[0], word[pair.end() :]} if pair.start() == 0 else {found[0]}:
            scheme = re.match(_SCHEME_PATTERN, value)
            assert scheme is not None
            if _is_secret(pair[1], value):
                yield pair[0] + scheme[0], value[scheme.end() :]


def _is_secret(name: str, value: str = "") -> bool:
    """Return whether an option, variable or field of this name holds a secret."""
    parts = re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", name)
    joined = f"_{'_'.join(parts).lower()}_"
    if re.search(_HARMLESS_NAME_PATTERN, joined):
        return False
    if re.search(_SENSITIVE_NAME_PATTERN, joined):
        return True
    return bool(re.search(_KEY_NAME_PATTERN, joined)) and not re.fullmatch(_PATH_PATTERN, value)


def _find_url_secrets(word: str) -> Iterator[tuple[str, str]]:
    """Find passwords, and the random parts that make the URL of a webhook a secret."""
    for url in re.findall(_URL_PATTERN, word):
        user, colon, password = url.rpartition("@")[0].partition(":")
        if colon:
            yield f"{user}:", password
        elif "/" not in user and is_random(user):
            yield "://", user
    for path in re.findall(_WEB_URL_PATTERN, word):
        yield from (("/", part) for part in re.findall(r"[\w:$-]+", path) if is_random(part))
    for start, end in find_query_secrets(word):
        yield word[start - 1], word[start:end]


def _list_forms(context: str, value: str) -> Iterator[KnownSecret]:
    """Yield the forms in which a shell or a program may print the value."""
    if not value.strip():
        return
    if len(value) < _DISTINCT_CHARS_MIN or re.fullmatch(_SWITCH_PATTERN, value):
        yield KnownSecret(value, context)
        return
    data = value.encode(errors="surrogateescape")
    # Bash escapes like this in the C locale, which is cron's.
    octal = re.sub(rb"[\x80-\xff]", lambda byte: b"\\%o" % ord(byte[0]), data).decode()
    for form in {value, octal, quote(data, safe=""), unquote(value)}:
        yield from (KnownSecret(form), KnownSecret(form, context))
    # The shell takes the parts of an unquoted password for commands; a key has several lines.
    for part in re.split(r"[\n;&|()<>]", value):
        if len(part) >= _DISTINCT_CHARS_MIN and not re.fullmatch(r"[a-z_./ -]+", part):
            yield KnownSecret(part)
