"""A pod's container: its variables, its volumes, and the command that isolates it."""

import base64
import os
import re
import sys
import tempfile
from pathlib import Path

from tests.support.deploy.containers import Image
from tests.support.deploy.pods.api import Api
from tests.support.deploy.pods.network import API_SERVICE, GATEWAY

IMAGE = Image()


class Container:
    """Its methods raise ``KeyError`` while a Secret or ConfigMap that it needs is missing."""

    def __init__(self, api: Api, pod: dict, address: str, network: str) -> None:
        self._api, self._pod, self._metadata = api, pod["spec"], pod["metadata"]
        [self.spec] = self._pod["containers"]
        self._network, self._namespace = network, self._metadata["namespace"]
        self._directory = Path("pods", self._metadata["uid"]).absolute()
        self._directory.mkdir(parents=True)
        self._written: dict[str, dict[str, bytes]] = {}
        self._tokens: dict[str, bytes] = {}
        hosts = f"127.0.0.1 localhost\n{address} {self._metadata['name']}\n"
        (self._directory / "hosts").write_text(hosts)
        (self._directory / "resolv.conf").write_text(
            f"search {self._namespace}.svc.cluster.local svc.cluster.local cluster.local\n"
            f"nameserver {GATEWAY}\noptions ndots:5\n"
        )

    @property
    def program(self) -> list[str]:
        return self.spec.get("command", IMAGE.entry_point) + self.spec.get("args", [])

    def build_command(self) -> list[str]:
        """Return the ``bwrap`` command line to which a program can be appended."""
        volumes = self.refresh_volumes()
        # The root is built anew, so that a volume can be mounted at any path.
        tops = [one for one in Path("/").iterdir() if one.is_dir() and one.name != "run"]
        user = str(IMAGE.user)
        words = [
            "nsenter", f"--net=/run/netns/{self._network}", "bwrap",
            "--unshare-user", "--uid", user, "--gid", user, "--cap-drop", "ALL",
            "--unshare-pid", "--as-pid-1", "--unshare-uts", "--hostname", self._metadata["name"],
            *(word for top in tops for word in ("--ro-bind", top, top)),
            "--dev", "/dev", "--proc", "/proc", "--tmpfs", "/var/lib", "--dir", IMAGE.directory,
            "--ro-bind", self._directory / "hosts", "/etc/hosts",
            "--ro-bind", self._directory / "resolv.conf", os.path.realpath("/etc/resolv.conf"),
            "--chdir", IMAGE.directory, "--clearenv",
        ]  # fmt: skip
        for mount in self.spec.get("volumeMounts", ()):
            option = "--ro-bind" if mount["name"] in self._written else "--bind"
            words += [option, volumes[mount["name"]], os.path.realpath(mount["mountPath"])]
        for variable in self._read_environment().items():
            words += ["--setenv", *variable]
        return [*map(str, words), "--remount-ro", "/var/lib", "--remount-ro", "/"]

    def refresh_volumes(self) -> dict[str, Path]:
        return {one["name"]: self._refresh_volume(one) for one in self._pod.get("volumes", ())}

    def _refresh_volume(self, volume: dict) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            found = self._api.get("persistentvolumeclaims", self._namespace, claim["claimName"])
            return Path("volumes", found["metadata"]["uid"]).absolute()
        directory = self._directory / volume["name"]
        directory.mkdir(exist_ok=True)
        if "emptyDir" not in volume:
            files = self._read_files(volume)
            if files != self._written.get(volume["name"]):
                _replace_files(directory, files)
                self._written[volume["name"]] = files
        return directory

    def _read_files(self, source: dict) -> dict[str, bytes]:
        match source:
            case {"projected": {"sources": parts}}:
                return dict(item for part in parts for item in self._read_files(part).items())
            case {"serviceAccountToken": token}:
                return {token["path"]: self._request_token(token.get("audience", ""))}
            case {"downwardAPI": {"items": items}}:
                return {one["path"]: self._read_field(one["fieldRef"]).encode() for one in items}
            case {"secret": reference}:
                data = self._read_data("secrets", reference["secretName"], reference)
            case {"configMap": reference}:
                data = self._read_data("configmaps", reference["name"], reference)
        return {one["path"]: data[one["key"]] for one in reference.get("items", ())} or data

    def _read_data(self, kind: str, name: str, reference: dict) -> dict[str, bytes]:
        found = self._api.get(kind, self._namespace, name) or {}
        data = found.get("data", {}) if reference.get("optional") else found["data"]
        decode = base64.b64decode if kind == "secrets" else str.encode
        return {key: decode(value) for key, value in data.items()}

    def _read_field(self, reference: dict) -> str:
        field, key = re.fullmatch(r"metadata\.(\w+)(?:\['(.+)'])?", reference["fieldPath"]).groups()
        return self._metadata[field][key] if key else self._metadata[field]

    def _request_token(self, audience: str) -> bytes:
        if audience not in self._tokens:
            account = self._pod["serviceAccountName"]
            path = f"/api/v1/namespaces/{self._namespace}/serviceaccounts/{account}/token"
            request = {"spec": {"audiences": [audience] if audience else []}}
            token = self._api.write("POST", path, request)["status"]["token"]
            self._tokens[audience] = token.encode()
        return self._tokens[audience]

    def _read_environment(self) -> dict[str, str]:
        found = IMAGE.environment | {
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "KUBERNETES_SERVICE_HOST": API_SERVICE,
            "KUBERNETES_SERVICE_PORT": "443",
        }
        for variable in self.spec.get("env", ()):
            match variable:
                case {"name": name, "value": value}:
                    found[name] = re.sub(r"\$\((\w+)\)", lambda used: found[used[1]], value)
                case {"name": name, "valueFrom": {"fieldRef": reference}}:
                    found[name] = self._read_field(reference)
                case {"name": name, "valueFrom": {"secretKeyRef": reference}}:
                    data = self._read_data("secrets", reference["name"], reference)
                    if reference["key"] in data or not reference.get("optional"):
                        found[name] = data[reference["key"]].decode()
        return found


def _replace_files(directory: Path, files: dict[str, bytes]) -> None:
    """Replace all files at once by moving a symlink, as the kubelet does."""
    version = Path(tempfile.mkdtemp(prefix="..", dir=directory))
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(0o440)
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")
    (directory / "..next").symlink_to(version.name)
    (directory / "..next").rename(directory / "..data")
