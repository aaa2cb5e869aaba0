"""The configuration that kcat and confluent-kafka share."""


def security_protocol(options):
    return ("SASL_" if "mechanism" in options else "") + ("SSL" if "ca" in options else "PLAINTEXT")


def properties(options):
    names = {
        "codec": "compression.codec",
        "transactional_id": "transactional.id",
        "transaction_timeout_ms": "transaction.timeout.ms",
        "isolation": "isolation.level",
        "instance": "group.instance.id",
        "protocol": "group.protocol",
        "assignor": "group.remote.assignor",
        "rack": "client.rack",
        "ca": "ssl.ca.location",
        "mechanism": "sasl.mechanism",
    }
    result = {name: options[option] for option, name in names.items() if option in options}
    result["security.protocol"] = security_protocol(options)
    if "user" in options:
        result |= {"sasl.username": options["user"], "sasl.password": options["password"]}
    if options.get("role") == "consume":
        result["auto.offset.reset"] = "earliest"
    if options.get("idempotent"):
        result["enable.idempotence"] = "true"
    if options.get("cooperative"):
        result["partition.assignment.strategy"] = "cooperative-sticky"
    if options.get("quick"):
        result |= {"heartbeat.interval.ms": 200, "fetch.wait.max.ms": 200, "topic.metadata.refresh.interval.ms": 2000}
    if options.get("debug"):
        result["debug"] = "broker,protocol,cgrp,eos,security,topic,msg"
    return result
