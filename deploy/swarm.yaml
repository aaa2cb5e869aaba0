# A Docker Swarm stack of one public and two private brokers. Only the public broker's client port is published.
# docs/operations/docker.md shows how to deploy it, and how to update one broker at a time.
#
#   LOCKGATE_IMAGE        the image, which every machine must have or be able to pull
#   LOCKGATE_PUBLIC_HOST  the host name or address at which clients reach the machine of broker-1
#   LOCKGATE_PUBLIC_PORT  the published port; default: 7400
version: "3.8"

x-broker: &broker
  image: ${LOCKGATE_IMAGE:?set it to the Lockgate image}
  read_only: true
  cap_drop: [ALL]
  networks: [cluster]
  secrets:
    - { source: lockgate-cluster, uid: "10001", gid: "10001", mode: 0400 }
  stop_grace_period: 30s
  # Swarm resolves only the names of healthy tasks, and replaces unhealthy ones. The image checks readiness, for which
  # the founders must have found each other already, so this checks liveness instead.
  healthcheck:
    test: [CMD, curl, --fail, --silent, --noproxy, "*", "http://127.0.0.1:7480/v1/system/live"]
    interval: 2s
    timeout: 5s
    retries: 10

x-deploy: &deploy
  # Each service has one task, so its peers need no virtual IP address.
  endpoint_mode: dnsrr
  # Two tasks cannot share a data directory.
  update_config: { order: stop-first }
  restart_policy: { delay: 1s }
  resources:
    limits: { memory: 2G }

x-settings: &settings
  LOCKGATE_CLUSTER_NODES: broker-1:7401,broker-2:7401,broker-3:7401
  LOCKGATE_CLUSTER_SECRET_FILE: /run/secrets/lockgate-cluster
  LOCKGATE_PEER_LISTEN: 0.0.0.0:7401

# A volume does not follow its task to another machine, so a label binds each broker to one machine.
services:
  broker-1:
    <<: *broker
    hostname: broker-1
    environment:
      <<: *settings
      LOCKGATE_NODE_ID: "1"
      LOCKGATE_BROKER_ADVERTISE: ${LOCKGATE_PUBLIC_HOST:?set it to the host that clients use}:${LOCKGATE_PUBLIC_PORT:-7400}
    networks: [cluster, public]
    ports:
      - { mode: host, target: 7400, published: "${LOCKGATE_PUBLIC_PORT:-7400}" }
    volumes: ["data-1:/var/lib/lockgate"]
    deploy:
      <<: *deploy
      placement: { constraints: [node.labels.lockgate.broker-1 == true] }

  broker-2:
    <<: *broker
    hostname: broker-2
    environment:
      <<: *settings
      LOCKGATE_NODE_ID: "2"
      LOCKGATE_BROKER_VISIBILITY: private
    volumes: ["data-2:/var/lib/lockgate"]
    deploy:
      <<: *deploy
      placement: { constraints: [node.labels.lockgate.broker-2 == true] }

  broker-3:
    <<: *broker
    hostname: broker-3
    environment:
      <<: *settings
      LOCKGATE_NODE_ID: "3"
      LOCKGATE_BROKER_VISIBILITY: private
    volumes: ["data-3:/var/lib/lockgate"]
    deploy:
      <<: *deploy
      placement: { constraints: [node.labels.lockgate.broker-3 == true] }

networks:
  # Attachable, so that an operator's container can reach the readiness probes.
  cluster: { internal: true, attachable: true }
  public: {}

secrets:
  lockgate-cluster: { external: true }

volumes:
  data-1: {}
  data-2: {}
  data-3: {}
