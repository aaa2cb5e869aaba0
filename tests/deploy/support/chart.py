"""Rendering the Helm chart."""

import json

import yaml

from support.tools import DEPLOY, attempt

CHART = DEPLOY / "helm" / "lockgate"
NAMESPACE = "messaging"
OLDEST_KUBERNETES = "1.28.0"


def template(values, release="lockgate", version=OLDEST_KUBERNETES):
    options = ["--namespace", NAMESPACE, "--kube-version", version, "--values", "-"]
    return attempt("helm", "template", release, CHART, *options, input=json.dumps(values))


def render(values, release="lockgate", version=OLDEST_KUBERNETES):
    """Returns the manifests by kind and name."""
    result = template(values, release, version)
    assert result.returncode == 0, result.stderr
    manifests = {}
    for manifest in filter(None, yaml.load_all(result.stdout, yaml.CSafeLoader)):
        manifests.setdefault(manifest["kind"], {})[manifest["metadata"]["name"]] = manifest
    return manifests


def pods(manifests):
    """Returns the pods that the StatefulSet controller would create, by name."""
    found = {}
    for name, stateful_set in manifests["StatefulSet"].items():
        spec = stateful_set["spec"]
        first = spec["ordinals"]["start"]
        for ordinal in range(first, first + spec["replicas"]):
            labels = {**spec["template"]["metadata"]["labels"], "apps.kubernetes.io/pod-index": str(ordinal)}
            claims = [claim["metadata"]["name"] for claim in spec.get("volumeClaimTemplates", [])]
            volumes = [{"name": c, "persistentVolumeClaim": {"claimName": f"{c}-{name}-{ordinal}"}} for c in claims]
            found[f"{name}-{ordinal}"] = {
                "metadata": {**spec["template"]["metadata"], "name": f"{name}-{ordinal}", "labels": labels},
                "spec": {
                    **spec["template"]["spec"],
                    "subdomain": spec["serviceName"],
                    "volumes": volumes + spec["template"]["spec"]["volumes"],
                },
            }
    return found


def selects(selector, pod):
    return selector.items() <= pod["metadata"]["labels"].items()


def selected(selector, manifests):
    return {name for name, pod in pods(manifests).items() if selects(selector, pod)}
