"""Reads certificates and private keys, even when mangled by YAML, JSON, chat tools or Windows.

OpenSSL rejects or skips blocks that are indented or share a line, and its errors never name the
file. So it is given the normalized content instead of the file. But if a file also has a
well-formed PEM block, such malformed blocks are still skipped: operators disable a certificate
authority that way, and it must not be trusted again.
"""

import base64
import contextlib
import errno
import os
import re
import ssl
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final

from gorilla.text.unicode import TextError, decode_text
from gorilla.values.files import FileError, read_small_file

_PEM_BOUNDARY_PATTERN: Final = r"-----(BEGIN|END) ([A-Z0-9 ]+)-----"
_CERTIFICATE_LABEL_PATTERN: Final = r"(?:X509 |TRUSTED )?CERTIFICATE"
_KEY_LABEL_PATTERN: Final = r"(?:[A-Z0-9]+ )?PRIVATE KEY"

_WELL_FORMED_BLOCK_PATTERN: Final = rb"""(?msx) (?: ^ | \A\xef\xbb\xbf ) (?:
    -----BEGIN\ [A-Z0-9 ]+-----[^\S\n]*\n .*? (?: -----END\ [A-Z0-9 ]+----- | \Z )
    [^\S\n]* (?: \n?\xef\xbb\xbf )?
)+"""
"""Matches a PEM block whose first line OpenSSL accepts, plus any blocks concatenated directly after
it."""

_DER_SEQUENCE_HEADER_PATTERN: Final = rb"\x30(?:[\x00-\x80]|\x81.|\x82..|\x83...)"
_DER_SIGNATURES: Final = {
    "CERTIFICATE": _DER_SEQUENCE_HEADER_PATTERN * 2 + rb"(?:\xa0\x03|\x02(?!\x01\x00\x30))",
    "PKCS7": _DER_SEQUENCE_HEADER_PATTERN + rb"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02",
    "PKCS12": _DER_SEQUENCE_HEADER_PATTERN + rb"\x02\x01\x03",
    "PRIVATE KEY": _DER_SEQUENCE_HEADER_PATTERN + rb"\x02\x01\x00\x30",
    "RSA PRIVATE KEY": _DER_SEQUENCE_HEADER_PATTERN + rb"\x02\x01\x00\x02",
    "EC PRIVATE KEY": _DER_SEQUENCE_HEADER_PATTERN + rb"\x02\x01\x01\x04",
}
"""Maps each PEM label to the leading bytes that identify the same content in a DER file."""

_WRONG_CONTENT_HINTS: Final = {
    "PKCS7": "is PKCS#7; convert it: openssl pkcs7 -print_certs -in FILE (.p7b: add -inform DER)",
    "PKCS12": "is PKCS#12 (.pfx, .p12); convert it: openssl pkcs12 -nodes -in FILE",
    "(?:NEW )?CERTIFICATE REQUEST": "is a request for one; have your CA sign it",
    "OPENSSH PRIVATE KEY": "is a key for SSH",
    _KEY_LABEL_PATTERN: "has a private key; are certificate and key swapped?",
    _CERTIFICATE_LABEL_PATTERN: "has a certificate; name the file of its key",
    ".*PUBLIC KEY": "has only a public key",
}


class _EncryptedKeyError(FileError):
    """The private key has a password."""


def read_der_certificates(file_name: str | Path) -> list[bytes]:
    """Return the certificates of a file in their order, each in DER.

    Raises:
        FileError: The file can't be read, has no certificate, or has a damaged one.

    """
    return [der for _, der in _read_blocks(file_name, _CERTIFICATE_LABEL_PATTERN, "certificate")]


def read_pem_certificates(file_name: str | Path, *, skip_malformed: bool = True) -> bytes:
    """Return a file's certificates as normalized PEM; raises as :func:`read_der_certificates`.

    If ``skip_malformed`` is false, the result includes the certificates that
    :func:`describe_skipped_certificates` reports.
    """
    blocks = _read_blocks(
        file_name, _CERTIFICATE_LABEL_PATTERN, "certificate", skip_malformed=skip_malformed
    )
    return b"".join(_encode_block(*block) for block in blocks)


def describe_skipped_certificates(*names: str) -> Iterator[str]:
    """Yield a warning for each file with a certificate that is skipped but not commented out."""
    for file_name in filter(None, dict.fromkeys(names)):
        with contextlib.suppress(FileError):  # reported when the file is loaded
            data = read_small_file(file_name)
            there = _count_blocks(_CERTIFICATE_LABEL_PATTERN, _decode_without_comments(data))
            if (
                skipped := there
                - _count_blocks(
                    _CERTIFICATE_LABEL_PATTERN,
                    _select_well_formed_pem(data, _CERTIFICATE_LABEL_PATTERN),
                )
            ) > 0:
                yield (
                    f"{file_name}: {skipped} of {there} certificates "
                    f"{'is' if skipped == 1 else 'are'} "
                    "not used: to use one, write its -----BEGIN alone on a line, not indented, in "
                    "UTF-8; to disable one, put # before its lines"
                )


def read_pem_key(file_name: str | Path) -> bytes:
    """Return the first private key of a file as normalized PEM.

    Raises:
        FileError: The file can't be read, has no key, or has a damaged or encrypted one.

    """
    return _encode_block(
        *_read_blocks(file_name, f"(?!OPENSSH){_KEY_LABEL_PATTERN}", "private key")[0]
    )


@contextlib.contextmanager
def normalized_ca_file(file_name: str) -> Iterator[str]:
    """Yield a path from which OpenSSL can load the normalized CA certificates of a file.

    Raises:
        FileError: As :func:`read_der_certificates`, or OpenSSL refuses one.

    """
    try:
        with _in_memory_file(read_pem_certificates(file_name), file_name) as file:
            yield file
    except OSError as error:
        raise FileError(file_name, "has a damaged certificate; copy it again") from error


def load_ca_file(context: ssl.SSLContext, file_name: str) -> None:
    """Add the certificates of a file to the certificate authorities that ``context`` trusts."""
    with normalized_ca_file(file_name) as file:
        context.load_verify_locations(file)


def load_certificate_and_key(
    context: ssl.SSLContext, cert_file: str, key_file: str, *, may_prompt_for_password: bool = False
) -> None:
    """Load a certificate, its intermediate certificates and its private key into ``context``.

    With ``may_prompt_for_password``, OpenSSL asks at the terminal for an encrypted key's password.

    Raises:
        FileError: A file can't be used, or the two don't belong together.

    """
    certificates = read_pem_certificates(cert_file)
    try:
        key = read_pem_key(key_file)
    except _EncryptedKeyError as error:
        if not may_prompt_for_password:
            raise
        try:
            return context.load_cert_chain(cert_file, key_file)
        except OSError:
            raise error from None
    try:
        try:
            with (
                _in_memory_file(certificates, cert_file) as first,
                _in_memory_file(key, key_file) as second,
            ):
                return context.load_cert_chain(first, second)
        except OSError as error:
            if error.errno != errno.ESPIPE:
                raise
            # With a pipe, Python reports a failed seek instead of OpenSSL's reason.
            return context.load_cert_chain(cert_file, key_file, password=b"")
    except OSError as error:
        reason = getattr(error, "reason", None) or "one is damaged"
        if reason in {"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}:
            fault = f"is not the key of the certificate in {cert_file}, which must come first there"
            raise FileError(key_file, fault) from error
        why = reason.lower().replace("_", " ")
        raise FileError(cert_file, f"and {key_file} can't be used: {why}; renew them") from error


def _read_blocks(
    file_name: str | Path, label_pattern: str, description: str, *, skip_malformed: bool = True
) -> list[tuple[str, bytes]]:
    """Return the label and DER bytes of each matching PEM block; raise if there is none."""
    data = read_small_file(file_name)
    text = (
        _select_well_formed_pem(data, label_pattern)
        if skip_malformed
        else _decode_without_comments(data)
    )
    markers = list(re.finditer(_PEM_BOUNDARY_PATTERN, text))
    found = [
        (begin[2], _decode_block(file_name, description, text, begin, end))
        for begin, end in pairwise([*markers, None])
        if begin and begin[1] == "BEGIN" and re.fullmatch(label_pattern, begin[2])
    ]
    labels = [marker[2] for marker in markers]
    if not labels:
        labels = [
            label for label, start in _DER_SIGNATURES.items() if re.match(start, data, re.DOTALL)
        ]
        found = [(label, data) for label in labels if re.fullmatch(label_pattern, label)]
    if found:
        return found
    known = (
        hint
        for kind, hint in _WRONG_CONTENT_HINTS.items()
        if any(re.fullmatch(kind, one) for one in labels)
    )
    instead = next(known, f"lacks the line -----BEGIN {description.upper()}-----")
    raise FileError(file_name, f"has no {description} in PEM form: it {instead}")


def _select_well_formed_pem(data: bytes, label_pattern: str) -> str:
    """Return the well-formed PEM blocks if any has a matching label, or else the whole text."""
    plain = _decode_without_comments(b"\n".join(re.findall(_WELL_FORMED_BLOCK_PATTERN, data)))
    return plain if _count_blocks(label_pattern, plain) else _decode_without_comments(data)


def _count_blocks(label_pattern: str, text: str) -> int:
    return len(re.findall(f"-----BEGIN {label_pattern}-----", text))


def _decode_without_comments(data: bytes) -> str:
    try:
        text = decode_text(data)
    except TextError:
        text = data.replace(b"\0", b"").decode("latin-1")  # the blocks themselves are ASCII
    if text.startswith("LS0tLS1CRUdJTi"):  # base64-encoded again, as in a Kubernetes secret
        with contextlib.suppress(ValueError):
            text = base64.b64decode(text).decode("latin-1")
    # A certificate authority that is commented out must not be trusted.
    return "\n".join(line for line in text.split("\n") if "#" not in line.partition("-----")[0])


def _decode_block(
    file_name: str | Path,
    description: str,
    text: str,
    begin: re.Match[str],
    end: re.Match[str] | None,
) -> bytes:
    if end is None or end.groups() != ("END", begin[2]):
        raise FileError(file_name, f"has a {description} without its line -----END; copy it again")
    body = text[begin.end() : end.start()]
    if "ENCRYPTED" in begin[2] or "4,ENCRYPTED" in body:
        fault = "is encrypted with a password; store the key without one: openssl pkey -in FILE"
        raise _EncryptedKeyError(file_name, fault)
    try:
        return base64.b64decode(re.sub(r"\\[nr]|\\(?=/)|\s", "", body), validate=True)
    except ValueError:
        raise FileError(file_name, f"has a damaged {description}; copy it again") from None


def _encode_block(label: str, der: bytes) -> bytes:
    lines = re.findall(".{1,64}", base64.b64encode(der).decode())
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n"]).encode()


@contextlib.contextmanager
def _in_memory_file(content: bytes, original: str) -> Iterator[str]:
    """Yield a path from which OpenSSL can read ``content``, which is never written to disk.

    On a system without ``/dev/fd``, yield the original file instead.
    """
    with contextlib.ExitStack() as stack:
        file_name = original
        with contextlib.suppress(OSError):
            if hasattr(os, "memfd_create"):
                handle = writer = os.memfd_create("pem")
            else:
                handle, writer = os.pipe()
            stack.callback(os.close, handle)
            try:  # no file object: eventlet's ignores closefd=False
                os.set_blocking(writer, False)  # a pipe may be too small
                is_whole = os.write(writer, content) == len(content)
            finally:
                if writer != handle:
                    os.close(writer)
            if is_whole and Path(f"/dev/fd/{handle}").exists():
                file_name = f"/dev/fd/{handle}"
        yield file_name
