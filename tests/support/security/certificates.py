"""Certificate files issued by a private certificate authority."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from gorilla.tls.authority import CertificateAuthority


class Certificates:
    """A directory with a CA (``ca.pem``) and the certificates that it issues."""

    def __init__(self, directory: Path, name: str = "ca", began: datetime | None = None) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._authority = CertificateAuthority.create(name, began or datetime.now(UTC))
        self.ca = directory / f"{name}.pem"
        self.ca.write_bytes(self._authority.root_certificate)

    def issue(
        self, name: str, *hosts: str, days: int = 30, begins: datetime | None = None
    ) -> tuple[Path, Path]:
        """Write the certificate and the key of ``name``, in place of earlier ones."""
        certificate, key = self._authority.issue(
            name, hosts or ("127.0.0.1", "localhost"), begins or datetime.now(UTC), days
        )
        files = self._directory / f"{name}.pem", self._directory / f"{name}.key"
        for path, content in zip(files, (certificate, key), strict=True):
            path.write_bytes(content)
        return files

    def issue_expiring(self, name: str, days_left: int) -> tuple[Path, Path]:
        """Issue an old certificate, because an expiry counts only late in the lifetime."""
        begins = datetime.now(UTC) - timedelta(days=825 - days_left)
        return self.issue(name, days=825, begins=begins)
