"""`helm install` and `helm upgrade` against a Kubernetes control plane. It has no nodes, so its pods never start."""

import json
import secrets

import pytest

from support import chart
from support.layouts import EVERY_OPTION, LAYOUTS, SEPARATE
from support.network import Network, http_get
from support.tools import attempt, run, until

pytestmark = pytest.mark.full

URL = "https://127.0.0.1:6443"


class ControlPlane:
    def __init__(self, network):
        directory, self.token = network.directory, secrets.token_hex()
        self.config, tokens, key = directory / "kubeconfig", directory / "tokens.csv", directory / "accounts.key"
        tokens.write_text(f"{self.token},admin,1,system:masters\n")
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
        options = ["--leader-elect=false", "--secure-port=0", "--controllers=statefulset,serviceaccount,disruption"]
        network.spawn("kube-controller-manager", f"--kubeconfig={self.config}", *options)
        metadata = {"name": chart.NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        options = ["--insecure", "--noproxy", "*", "--fail", "--oauth2-bearer", self.token]
        run("curl", *options, "--json", json.dumps({"metadata": metadata}), f"{URL}/api/v1/namespaces")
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
        expected = chart.pods(chart.render(values, release))
        until(lambda: self.list("api/v1", "pods", release).keys() == expected.keys())
        return expected


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with Network(tmp_path_factory.mktemp("kubernetes")) as network:
        yield ControlPlane(network)


@pytest.mark.parametrize("release", LAYOUTS)
def test_the_restricted_profile_admits_pods_whose_index_is_their_node_id(kubernetes, release):
    expected = kubernetes.deploy(release, LAYOUTS[release])
    for name, pod in kubernetes.list("api/v1", "pods", release).items():
        assert expected[name]["metadata"]["labels"].items() <= pod["metadata"]["labels"].items()
        assert (pod["spec"]["hostname"], pod["spec"]["subdomain"]) == (name, expected[name]["spec"]["subdomain"])

    def covered():
        budgets = kubernetes.list("apis/policy/v1", "poddisruptionbudgets", release).values()
        return sum(budget["status"]["expectedPods"] for budget in budgets)

    until(lambda: covered() == len(expected))


def test_an_upgrade_changes_no_immutable_field(kubernetes):
    kubernetes.deploy("upgraded", SEPARATE)
    kubernetes.deploy("upgraded", {**EVERY_OPTION, "brokers": {"replicas": 4}, "service": SEPARATE["service"]})


def test_an_upgrade_cannot_change_node_ids_or_founders(kubernetes):
    kubernetes.deploy("guarded", LAYOUTS["single"])
    assert "cluster.founders is 3, but the installed release has 1" in kubernetes.apply("guarded", {}).stderr
    assert "created without dedicated controllers" in kubernetes.apply("guarded", SEPARATE).stderr
    kubernetes.deploy("guarded", {"cluster": {"bootstrap": False}})
    assert "the installed release has 1" in kubernetes.apply("guarded", {}).stderr
