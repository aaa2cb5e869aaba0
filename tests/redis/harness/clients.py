"""redis-cli, redis-py and ioredis behind one interface. Each has its defaults, except for the address and login."""

import json
import select
import subprocess
from pathlib import Path

import redis

from support.brokers import ENVIRONMENT
from support.waiting import PATIENCE

PROGRAMS = Path(__file__).parents[1] / "clients"


class ClientError(Exception):
    pass


def redis_cli(cache, *arguments, stdin=b""):
    command = ["redis-cli", "-h", cache.host, "-p", str(cache.port)]
    command += ["--user", cache.user] if cache.user else []
    command += ["--tls", "--cacert", cache.ca] if cache.ca else []
    env = ENVIRONMENT | ({"REDISCLI_AUTH": cache.password} if cache.password else {})
    command += map(str, arguments)
    result = subprocess.run(command, input=stdin, capture_output=True, env=env, timeout=PATIENCE)
    if result.returncode or result.stderr:
        raise ClientError((result.stderr + result.stdout).decode())
    return result.stdout.decode()


def py_options(cache):
    tls = {"ssl": True, "ssl_ca_certs": cache.ca} if cache.ca else {}
    return {"host": cache.host, "port": cache.port, "username": cache.user, "password": cache.password, **tls}


def node_command(program, cache, **options):
    options |= {"host": cache.host, "port": cache.port, "username": cache.user, "password": cache.password}
    options |= {"tls": {"ca": Path(cache.ca).read_text()}} if cache.ca else {}
    return ["node", PROGRAMS / program, json.dumps(options)]


class Client:
    """`run` sends commands in the client's most concurrent way, and returns their replies as text."""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def __repr__(self):
        return type(self).__name__

    def call(self, *command):
        return self.run([command])[0]

    def close(self):
        pass


class RedisCli(Client):
    def __init__(self, cache):
        self.cache = cache

    def run(self, commands):
        lines = "".join(" ".join(map(str, command)) + "\n" for command in commands)
        output = redis_cli(self.cache, "--no-raw", stdin=lines.encode())
        if "(error)" in output:
            raise ClientError(output)
        # A slow reply is followed by its duration, such as "(0.61s)".
        replies = [line for line in output.splitlines() if not (line.startswith("(") and line.endswith("s)"))]
        return [reply.removeprefix("(integer) ").strip('"') for reply in replies]


class RedisPy(Client):
    def __init__(self, cache):
        self.client = redis.Redis(**py_options(cache))

    def run(self, commands):
        pipeline = self.client.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        try:
            replies = pipeline.execute()
        except redis.RedisError as error:
            raise ClientError(f"{type(error).__name__}: {error}") from error
        return ["OK" if one is True else one.decode() if isinstance(one, bytes) else str(one) for one in replies]

    def close(self):
        self.client.close()


class Ioredis(Client):
    def __init__(self, cache):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(node_command("relay.js", cache), text=True, env=ENVIRONMENT, **pipes)

    def run(self, commands):
        print(json.dumps(commands), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], PATIENCE)[0], "ioredis does not respond"
        result = json.loads(self.process.stdout.readline())
        if "error" in result:
            raise ClientError(result["error"])
        return [str(reply) for reply in result["replies"]]

    def close(self):
        self.process.kill()
        self.process.communicate(timeout=PATIENCE)


CLIENTS = [RedisCli, RedisPy, Ioredis]
