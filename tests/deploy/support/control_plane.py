"""A Kubernetes control plane in a network namespace. Its pods start only if the caller adds a node."""

import json
import secrets
from typing import Any

from support import chart
from support.network import http_get
from support.tools import attempt, run, until

URL = "https://127.0.0.1:6443"


class ControlPlane:
    def __init__(self, network, controllers="statefulset,serviceaccount,disruption,garbagecollector"):
        directory, self.token = network.directory, secrets.token_hex()
        self.config, tokens, key = directory / "kubeconfig", directory / "tokens.csv", directory / "accounts.key"
        tokens.write_text(f"{self.token},system:kube-controller-manager,1,system:masters\n")
        run("openssl", "genrsa", "-out", key, "2048")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": URL, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps(config))
        self.config.chmod(0o600)
        network.spawn("etcd", f"--data-dir={directory / 'etcd'}")
        network.spawn(
            "kube-apiserver",
            *("--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={directory / 'certs'}"),
            *(f"--advertise-address={network.gateway('inside')}", "--service-cluster-ip-range=10.96.0.0/24"),
            *(f"--token-auth-file={tokens}", f"--service-account-issuer={URL}"),
            *(f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"),
        )
        until(lambda: http_get(f"{URL}/readyz", self.token)[0] == 200)
        self.version = json.loads(http_get(f"{URL}/version", self.token)[1])["gitVersion"]
        options = ["--leader-elect=false", "--secure-port=0", f"--controllers={controllers}"]
        options.append(f"--flex-volume-plugin-dir={directory / 'volume-plugins'}")
        network.spawn("kube-controller-manager", f"--kubeconfig={self.config}", *options)
        metadata = {"name": chart.NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        self.request("POST", "api/v1/namespaces", {"metadata": metadata})
        until(lambda: self.list("api/v1", "serviceaccounts"))

    def list(self, api, resource, release=None):
        query = f"?labelSelector=app.kubernetes.io/instance%3D{release}" if release else ""
        status, body = http_get(f"{URL}/{api}/namespaces/{chart.NAMESPACE}/{resource}{query}", self.token)
        assert status == 200, body
        return {item["metadata"]["name"]: item for item in json.loads(body)["items"]}

    def apply(self, release, values):
        options = ["--kubeconfig", self.config, "--namespace", chart.NAMESPACE, "--reset-values", "--values", "-"]
        return attempt("helm", "upgrade", "--install", release, chart.CHART, *options, input=json.dumps(values))

    def deploy(self, release, values):
        """Waits for the pods that the other tests expect of these values."""
        result = self.apply(release, values)
        assert result.returncode == 0, result.stderr
        expected = chart.pods(chart.render(values, release, self.version))
        until(lambda: self.list("api/v1", "pods", release).keys() == expected.keys())
        return expected

    def request(self, method: str, path: str, body: dict[str, Any]) -> None:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        options = ["--insecure", "--noproxy", "*", "--fail-with-body", "--oauth2-bearer", self.token, "-X", method]
        run("curl", *options, "-H", f"Content-Type: application/{kind}", "-d", json.dumps(body), f"{URL}/{path}")

    def set_ready(self, *pods: str, is_ready: bool = True) -> None:
        """Reports the pods' readiness, as their kubelets would."""
        # An old transition satisfies minReadySeconds at once.
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        status = {"phase": "Running", "conditions": [condition]}
        for pod in pods:
            self.request("PATCH", f"api/v1/namespaces/{chart.NAMESPACE}/pods/{pod}/status", {"status": status})

    def uids(self, release: str) -> dict[str, str]:
        """A pod's UID changes when it is restarted."""
        return {name: pod["metadata"]["uid"] for name, pod in self.list("api/v1", "pods", release).items()}
