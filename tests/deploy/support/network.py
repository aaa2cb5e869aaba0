"""A virtual network with a namespace per host, a hosts file as DNS, and TCP load balancers."""

import contextlib
import ctypes
import functools
import itertools
import os
import select
import socket
import socketserver
import ssl
import subprocess
import threading
import urllib.error
import urllib.request

from support.tools import PATIENCE, not_run, program, run

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
SUBNETS = itertools.count(1)


@functools.cache
def isolate():
    """Moves this process into network and mount namespaces of its own, so that no test touches the machine's."""
    libc = ctypes.CDLL(None, use_errno=True)
    if os.geteuid() != 0 or libc.unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        not_run("starting brokers in namespaces needs root")
    run("mount", "--make-rprivate", "/")
    os.makedirs("/run/netns", exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    run("ip", "link", "set", "lo", "up")
    # A new namespace can inherit this setting.
    with open("/proc/sys/net/ipv4/ip_forward", "w") as file:
        file.write("0")


def ip(*commands, namespace=None):
    run("ip", *(["-netns", namespace] if namespace else []), "-batch", "-", input="\n".join(commands))


def http_get(url, token=None):
    """Returns the status, 0 without a response, and the body. Like the kubelet, it verifies no certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    try:
        with opener.open(request, timeout=PATIENCE) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


class Network(contextlib.ExitStack):
    """Two subnets without a route between them. The test process has an address in each."""

    def __init__(self, directory):
        super().__init__()
        isolate()
        self.directory = directory
        self.dns = directory / "dns"
        self.dns.mkdir()
        self.names = {}
        self.numbers = itertools.count(2)
        self.subnets = {side: next(SUBNETS) for side in ("inside", "outside")}
        for subnet in self.subnets.values():
            bridge = f"bridge{subnet}"
            # A bridge without a fixed MAC address takes that of a port, and changes it when the port goes away.
            ip(
                f"link add {bridge} address 02:00:00:00:00:{subnet:02x} type bridge",
                f"address add 10.0.{subnet}.1/24 dev {bridge}",
                f"link set {bridge} up",
            )
        self.register("localhost", "127.0.0.1")

    def gateway(self, side):
        return f"10.0.{self.subnets[side]}.1"

    def add_host(self, side):
        """Returns the name and the address of a new network namespace."""
        subnet, number = self.subnets[side], next(self.numbers)
        name, address = f"host{subnet}-{number}", f"10.0.{subnet}.{number}"
        ip(
            f"netns add {name}",
            f"link add {name} type veth peer name eth0 netns {name}",
            f"link set {name} master bridge{subnet} up",
        )
        ip(f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up", namespace=name)
        return name, address

    def register(self, name, address):
        self.names[name] = address
        new = self.dns / "hosts.new"
        new.write_text("".join(f"{address} {name}\n" for name, address in self.names.items()))
        new.replace(self.dns / "hosts")

    def spawn(self, name, *arguments):
        """Runs a server in the test's own namespace until the network is closed."""
        command = ["setpriv", "--pdeathsig=KILL", program(name), *arguments]
        with (self.directory / f"{name}.log").open("w") as log:
            process = self.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        self.callback(process.kill)

    def balance(self, address, port, endpoints):
        """Passes each connection to the next of the (address, port) pairs that `endpoints` returns."""
        turns = itertools.count()

        class Relay(socketserver.BaseRequestHandler):
            def handle(self):
                if targets := endpoints():
                    with contextlib.suppress(OSError):
                        relay(self.request, targets[next(turns) % len(targets)])

        server = self.enter_context(Balancer((address, port), Relay))
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.callback(server.shutdown)


class Balancer(socketserver.ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True


def relay(client, target):
    with socket.create_connection(target, PATIENCE) as server:
        other = {client: server, server: client}
        while readable := select.select(other, [], [], PATIENCE)[0]:
            for source in readable:
                if not (data := source.recv(65536)):
                    return
                other[source].sendall(data)
