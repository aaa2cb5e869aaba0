"""Values for the chart's layouts."""

from support.release import LOAD_BALANCER

QUICK_SHUTDOWN = {"settings": {"shutdown.pre_drain": "100ms"}}
SEPARATE = {
    "controllers": {"replicas": 3},
    "brokers": {"replicas": 1},
    "privateBrokers": {"replicas": 2},
    "service": LOAD_BALANCER,
}
METADATA = {"backend": "postgres", "postgres": {"secretName": "database", "key": "uri", "caSecretName": "database-ca"}}
DISKLESS = {
    **SEPARATE,
    "metadata": METADATA,
    "cluster": {"founders": 2},
    "controllers": {"replicas": 2, "storage": {"persistent": False}},
}
TLS = {
    "client": {"secretName": "client-tls", "requireClientCertificate": True},
    "peer": {"secretName": "peer-tls"},
    "admin": {"secretName": "admin-tls"},
}
OBJECT_STORE = {
    "url": "s3://backups/lockgate",
    "endpoint": "http://store.example:9000",
    "region": "eu-west-1",
    "keySecretName": "backup-key",
    "credentialsSecretName": "store",
    "cacheBytes": "64MiB",
}
BACKUP = {"interval": "30s", "cacheInterval": "1h30m", "retention": "30d"}
EVERY_OPTION = {
    **SEPARATE,
    "image": {"repository": "registry.example/lockgate", "tag": "1", "pullSecrets": ["registry"]},
    "ipv6": True,
    "cluster": {"secretName": "own", "bootstrap": False},
    "brokers": {
        "replicas": 2,
        "storage": {"className": "fast"},
        "nodeSelector": {"disk": "nvme"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    },
    "service": {
        **LOAD_BALANCER,
        "nodePort": 30400,
        "annotations": {"example.com/internal": "true"},
        "loadBalancerSourceRanges": ["192.0.2.0/24"],
    },
    "internalListener": {"enabled": True},
    "tls": TLS,
    "objectStore": OBJECT_STORE,
    "backup": BACKUP,
    "metrics": {"tokenSecretName": "metrics"},
    "antiAffinity": "preferred",
    "networkPolicy": {"enabled": True, "adminFrom": [{"namespaceSelector": {"matchLabels": {"team": "ops"}}}]},
    "podAnnotations": {"example.com/note": 'a: "b"\nc'},
    "podLabels": {"team": "1"},
    "priorityClassName": "system-cluster-critical",
    "serviceAccountName": "default",
    "extraEnv": [{"name": "SSL_CERT_FILE", "value": "/ca/ca.crt"}],
    "extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}],
    "extraVolumeMounts": [{"name": "ca", "mountPath": "/ca"}],
}
LAYOUTS = {
    "default": {},
    "single": {"cluster": {"founders": 1}, "brokers": {"replicas": 1}},
    "separate": SEPARATE,
    "diskless": DISKLESS,
    "every-option": EVERY_OPTION,
}
