"""A stand-in for the kubelet, cluster DNS and Services, which runs the pods of a rendered chart."""

import itertools
import re

from launcher import BINARY

from support import chart, image
from support.client import Client
from support.container import Container, make_directory
from support.network import http_get, ip
from support.tools import run, until

# The load balancer's name, and the only address that hosts outside can reach.
PUBLIC_HOST = "lockgate.example"
LOAD_BALANCER = {"type": "LoadBalancer", "port": 9400, "advertise": f"{PUBLIC_HOST}:9400"}
SERVICE_DOMAIN = f"{chart.NAMESPACE}.svc.cluster.local"


class Pod(Container):
    def __init__(self, release, manifest):
        self.manifest = manifest
        (self.spec,) = manifest["spec"]["containers"]
        context = manifest["spec"]["securityContext"]
        volumes = {volume["name"]: release.volume(volume, context["fsGroup"]) for volume in manifest["spec"]["volumes"]}
        variables = {}
        for variable in self.spec["env"]:
            variables[variable["name"]] = self.resolve(variable, variables)
        super().__init__(
            release.network,
            manifest["metadata"]["name"],
            mounts={m["mountPath"]: (volumes[m["name"]], not m.get("readOnly")) for m in self.spec["volumeMounts"]},
            environment={**image.ENVIRONMENT, **variables},
            user=(context["runAsUser"], context["runAsGroup"]),
            groups=[context["fsGroup"]],
        )
        headless = release.manifests["Service"][manifest["spec"]["subdomain"]]["spec"]
        assert headless["publishNotReadyAddresses"]
        assert chart.selects(headless["selector"], manifest)
        self.network.register(f"{self.name}.{manifest['spec']['subdomain']}.{SERVICE_DOMAIN}", self.address)
        self.start(*image.ENTRYPOINT, *(expand(argument, variables) for argument in self.spec["args"]))

    def resolve(self, variable, earlier):
        if "value" in variable:
            return expand(variable["value"], earlier)
        path = variable["valueFrom"]["fieldRef"]["fieldPath"]
        if label := re.fullmatch(r"metadata\.labels\['(.+)'\]", path):
            return self.manifest["metadata"]["labels"].get(label[1], "")
        return self.manifest["metadata"][path.removeprefix("metadata.")]

    def port(self, name):
        return next(port["containerPort"] for port in self.spec["ports"] if port["name"] == name)

    def get(self, path, token=None, probe="readinessProbe"):
        request = self.spec[probe]["httpGet"]
        return http_get(f"{request['scheme'].lower()}://{self.address}:{self.port(request['port'])}{path}", token)

    def probe(self, kind):
        return self.get(self.spec[kind]["httpGet"]["path"], probe=kind)[0]

    def wait_until_ready(self):
        until(lambda: self.check() or self.probe("readinessProbe") == 200)
        assert (self.probe("startupProbe"), self.probe("livenessProbe")) == (200, 200)


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda reference: variables[reference[1]], text)


def project(data, source):
    return {item["path"]: data[item["key"]] for item in source["items"]}


class Release:
    """Installs the chart. `secrets` has the keys and values of Secrets by name; the cluster secret is generated."""

    def __init__(self, network, values, secrets=None, zones=None):
        self.network, self.zones = network, zones or {}
        self.secrets = {"lockgate-cluster": {"secret": run(BINARY, "cluster", "secret")}, **(secrets or {})}
        self.pods, self.volumes = {}, itertools.count()
        self.apply(values)
        for name, service in self.manifests["Service"].items():
            if service["spec"].get("clusterIP") != "None":
                self.serve(name, service["spec"])
        self.wait_until_ready()
        self.key = next(iter(self.pods.values())).output("cat", "/var/lib/lockgate/data/admin-key")

    def apply(self, values):
        """Starts new pods and stops surplus ones. As with OnDelete, the others change when they are replaced."""
        self.manifests = chart.render(values)
        wanted = chart.pods(self.manifests)
        for name in self.pods.keys() - wanted.keys():
            self.pods.pop(name).stop()
        for name in sorted(wanted.keys() - self.pods.keys(), key=lambda name: int(name.rsplit("-", 1)[1])):
            self.create(name)

    def create(self, name):
        manifest = chart.pods(self.manifests)[name]
        if name in self.zones:
            manifest["metadata"]["labels"]["topology.kubernetes.io/zone"] = self.zones[name]
        self.pods[name] = Pod(self, manifest)

    def replace(self, name):
        """Deletes a pod gracefully. Its address stops responding, and its successor has the same claims."""
        old = self.pods[name]
        assert old.stop(timeout=old.manifest["spec"]["terminationGracePeriodSeconds"]) == 0, old.log.read_text()
        ip(f"link delete {old.namespace}")
        self.create(name)
        self.pods[name].wait_until_ready()

    def wait_until_ready(self):
        for pod in self.pods.values():
            until(lambda pod=pod: pod.check() or pod.probe("livenessProbe") == 200)
        for pod in self.pods.values():
            pod.wait_until_ready()

    def volume(self, volume, group):
        """Returns the directory of a volume, with the ownership that fsGroup gives it."""
        path, owner = self.network.directory / f"volume-{next(self.volumes)}", (0, group)
        if source := volume.get("secret"):
            files = project(self.secrets[source["secretName"]], source)
            return make_directory(path, owner, 0o755, files, source["defaultMode"])
        if source := volume.get("configMap"):
            files = project(self.manifests["ConfigMap"][source["name"]]["data"], source)
            return make_directory(path, owner, 0o755, files)
        if "emptyDir" in volume:
            return make_directory(path, owner, 0o2777)
        path = self.network.directory / volume["persistentVolumeClaim"]["claimName"]
        return path if path.exists() else make_directory(path, owner, 0o2775)

    def serve(self, name, service):
        (port,) = service["ports"]
        turns = itertools.count()

        def endpoints():
            """Only the next ready pod, because every probe counts against the client's handshake timeout."""
            pods = [pod for pod in list(self.pods.values()) if chart.selects(service["selector"], pod.manifest)]
            first = next(turns) % max(len(pods), 1)
            for pod in pods[first:] + pods[:first]:
                if pod.is_running() and pod.probe("readinessProbe") == 200:
                    return [(pod.address, pod.port(port["targetPort"]))]
            return []

        hosts = {f"{name}.{SERVICE_DOMAIN}": self.network.gateway("inside")}
        if service.get("type") == "LoadBalancer":
            hosts[PUBLIC_HOST] = self.network.gateway("outside")
        for host, address in hosts.items():
            self.network.register(host, address)
            self.network.balance(address, port["port"], endpoints)

    def outside_client(self, **options):
        return Client(self.network, LOAD_BALANCER["advertise"], self.key, **options)

    def inside_client(self, service="lockgate", **options):
        (port,) = self.manifests["Service"][service]["spec"]["ports"]
        return Client(self.network, f"{service}.{SERVICE_DOMAIN}:{port['port']}", self.key, side="inside", **options)
