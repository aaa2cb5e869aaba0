"""The comparison with Apache Kafka's authorizer."""
