"""Runs the cluster in the directory that the argument names, until standard input is closed."""

import contextlib
import functools
import os
import select
import subprocess
import sys
from pathlib import Path

from tests.support.deploy.kubernetes import START_S_MAX, ControlPlane, running
from tests.support.deploy.pods import kubelet, network
from tests.support.deploy.pods.api import LIFETIME_S_MAX, Api, in_background
from tests.support.security.certificates import Certificates
from tests.support.waiting import until

MACHINES = 5
CONTROLLERS = (
    "statefulset,disruption,endpointslice,job,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection,root-ca-cert-publisher"
)
COREFILE = f""".:53 {{
    bind {network.GATEWAY}
    kubernetes cluster.local {{
        kubeconfig kubeconfig test
    }}
}}
"""


def start_cluster(directory: Path, stack: contextlib.ExitStack) -> None:
    def start(*command: str) -> None:
        stack.enter_context(running(directory, *command))

    authority = Certificates(directory)
    cert, key = authority.issue("api", "127.0.0.1", network.API_SERVICE)
    plane = ControlPlane(directory, 6443, authority.ca)
    plane.config.chmod(0o600)
    Path("tokens").write_text(f"{plane.token},test,test,system:masters\n")
    Path("Corefile").write_text(COREFILE)
    start("etcd", "--data-dir=/run/etcd")
    start(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--authorization-mode=RBAC",
        f"--advertise-address={network.GATEWAY}", "--token-auth-file=tokens",
        f"--service-cluster-ip-range={network.SERVICE_RANGE}",
        f"--tls-cert-file={cert}", f"--tls-private-key-file={key}",
        f"--service-account-key-file={cert}", f"--service-account-signing-key-file={key}",
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
        "--disable-admission-plugins=TaintNodesByCondition",
    )  # fmt: skip
    until(plane.is_ready, "the API server is ready", START_S_MAX, every_s=1)
    common = ("--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")
    start(
        "kube-controller-manager", *common, f"--controllers={CONTROLLERS}",
        f"--root-ca-file={authority.ca}", "--flex-volume-plugin-dir=/run/flex",
    )  # fmt: skip
    start("kube-scheduler", *common)
    start("coredns")

    api = Api(plane)
    for kind in ("services", "secrets", "configmaps"):
        api.watch(f"/api/v1/{kind}")
    api.watch("/apis/discovery.k8s.io/v1/endpointslices")
    api.watch("/api/v1/persistentvolumeclaims", functools.partial(kubelet.provision_volume, api))
    api.watch("/api/v1/pods", lambda pod: kubelet.PodWorker(api, pod).run())
    in_background(kubelet.serve_logs, cert, key)
    for port in (443, 4000):
        in_background(network.proxy_services, api, port)
    for number in range(MACHINES):
        kubelet.register_machine(api, f"machine-{number}")


def main(directory: Path) -> None:
    assert os.getpid() == 1, "this needs namespaces of its own, which end with it"
    network.set_up()
    subprocess.run(["mount", "-t", "tmpfs", "run", "/run"], check=True)
    os.chdir(directory)
    for name in ("exec", "logs"):
        Path(name).mkdir()
    with contextlib.ExitStack() as stack:
        start_cluster(directory, stack)
        Path("started").touch()
        select.select([sys.stdin], [], [], LIFETIME_S_MAX)
        os._exit(0)  # the kernel ends all other processes of the namespace


if __name__ == "__main__":
    main(Path(sys.argv[1]))
