"""Consumer groups over time: the same steps on Lockgate and on Apache Kafka."""
