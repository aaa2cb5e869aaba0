"""Runs Kafka clients against Lockgate and Apache Kafka."""
