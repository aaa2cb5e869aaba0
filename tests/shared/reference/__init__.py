"""Apache Kafka, RabbitMQ and Redis on loopback, to compare Lockgate with. install.sh installs them."""
