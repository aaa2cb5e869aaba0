# One public and two private brokers. Only the public broker's client port is published.
#
#   docker compose -f deploy/compose.yaml up --build --wait
#
#   LOCKGATE_PUBLIC_BIND  the host's IP address on which the port is published; default: 127.0.0.1
#   LOCKGATE_PUBLIC_HOST  the host name or address that clients use; default: 127.0.0.1
#   LOCKGATE_PUBLIC_PORT  the published port; default: 7400
name: lockgate

x-container: &container
  image: lockgate:local
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-broker: &broker
  <<: *container
  pull_policy: never
  depends_on:
    secret: { condition: service_completed_successfully }
  networks: [cluster]
  restart: unless-stopped
  stop_grace_period: 30s
  mem_limit: 2g

x-settings: &settings
  LOCKGATE_CLUSTER_NODES: broker-1:7401,broker-2:7401,broker-3:7401
  LOCKGATE_CLUSTER_SECRET_FILE: /etc/lockgate/secret
  LOCKGATE_PEER_LISTEN: 0.0.0.0:7401
  LOCKGATE_SHARDS_COUNT: "1"

services:
  # Builds the image, and generates the cluster secret at the first start.
  secret:
    <<: *container
    build: { context: .., dockerfile: deploy/Dockerfile }
    entrypoint: [sh, -c, "test -e /etc/lockgate/secret || lockgate cluster secret --file /etc/lockgate/secret"]
    healthcheck: { disable: true }
    network_mode: none
    volumes: ["secret:/etc/lockgate"]

  broker-1:
    <<: *broker
    hostname: broker-1
    environment:
      <<: *settings
      LOCKGATE_NODE_ID: "1"
      LOCKGATE_BROKER_ADVERTISE: ${LOCKGATE_PUBLIC_HOST:-127.0.0.1}:${LOCKGATE_PUBLIC_PORT:-7400}
    networks: [cluster, public]
    ports: ["${LOCKGATE_PUBLIC_BIND:-127.0.0.1}:${LOCKGATE_PUBLIC_PORT:-7400}:7400"]
    volumes: ["secret:/etc/lockgate:ro", "data-1:/var/lib/lockgate"]

  broker-2:
    <<: *broker
    hostname: broker-2
    environment:
      <<: *settings
      LOCKGATE_NODE_ID: "2"
      LOCKGATE_BROKER_VISIBILITY: private
    volumes: ["secret:/etc/lockgate:ro", "data-2:/var/lib/lockgate"]

  broker-3:
    <<: *broker
    hostname: broker-3
    environment:
      <<: *settings
      LOCKGATE_NODE_ID: "3"
      LOCKGATE_BROKER_VISIBILITY: private
    volumes: ["secret:/etc/lockgate:ro", "data-3:/var/lib/lockgate"]

networks:
  cluster: { internal: true }
  public: {}

volumes:
  secret: {}
  data-1: {}
  data-2: {}
  data-3: {}
