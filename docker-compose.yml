# A cluster on one machine, with Prometheus and Grafana:
#
#   docker-compose up -d --build     three nodes: http://localhost:8081 to 8083
#   docker-compose --profile five up -d --build     five nodes: http://localhost:8081 to 8085
#   docker-compose --profile etcd up -d --build     clients of etcd, too: http://localhost:2379
#
# The profile five also adds two nodes to a running cluster of three. They join it by themselves.
#
#   Prometheus http://localhost:9090, Grafana http://localhost:3000
#
#   docker-compose --profile "*" down     stops all services, also those of profiles
#
# All ports are bound to this machine only. Data is in named volumes: `down` keeps it, and
# `down --volumes` deletes it. Nodes do not depend on each other: they may start in any order, and
# each waits for the others by itself. The first start creates the secret with which nodes
# authenticate each other, in a separate volume. See docs/security.md.

x-node: &node # The service `keys` builds the image.
  image: ${FLOTILLA_IMAGE:-flotilla:local}
  # The init process forwards SIGTERM to the node, which then hands over its leaderships before it
  # exits.
  init: true
  restart: unless-stopped
  stop_grace_period: 30s
  # Checks only that the process responds. It must not depend on a quorum, because a restart does
  # not help a node that cannot reach its peers.
  healthcheck:
    test: ["CMD", "node", "dist/server/healthcheck.js"]
    interval: 5s
    timeout: 3s
    retries: 5
    start_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 1g
  depends_on: { keys: { condition: service_completed_successfully } }
  logging: &logging
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

x-environment: &environment
  FLOTILLA_HTTP_HOST: 0.0.0.0
  # Safe here, because only this machine can reach the published ports.
  FLOTILLA_INSECURE: "true"
  FLOTILLA_PEER_HOST: 0.0.0.0
  FLOTILLA_CLUSTER_SECRET_FILE: /run/flotilla/cluster
  # These nodes create the cluster. All others join it through one of them.
  FLOTILLA_INITIAL_CLUSTER: ${FLOTILLA_INITIAL_CLUSTER:-n1=n1.peers:7080,n2=n2.peers:7080,n3=n3.peers:7080}
  # Docker would restart a removed node again and again.
  FLOTILLA_IDLE_WHEN_REMOVED: "true"
  FLOTILLA_SHARDS: ${FLOTILLA_SHARDS:-}
  FLOTILLA_LOG_LEVEL: ${FLOTILLA_LOG_LEVEL:-info}
  OTEL_EXPORTER_OTLP_ENDPOINT: ${OTEL_EXPORTER_OTLP_ENDPOINT:-}

services:
  # Creates the cluster secret if there is none, and exits.
  keys:
    image: ${FLOTILLA_IMAGE:-flotilla:local}
    build: .
    user: root
    entrypoint: [sh, -ec]
    command:
      - |
        cd /run/flotilla
        test -s cluster || { head -c 32 /dev/urandom | base64 > new; mv new cluster; }
    volumes: ["keys:/run/flotilla"]
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging: *logging

  n1:
    <<: *node
    hostname: n1
    environment: { <<: *environment, FLOTILLA_NODE_ID: n1, FLOTILLA_HTTP_ADVERTISE: "n1:8080" }
    ports: ["127.0.0.1:${FLOTILLA_HTTP_PORT_1:-8081}:8080"]
    volumes: ["n1:/var/lib/flotilla", "keys:/run/flotilla:ro"]
    networks: { clients: {}, peers: { aliases: [n1.peers] } }

  n2:
    <<: *node
    hostname: n2
    environment: { <<: *environment, FLOTILLA_NODE_ID: n2, FLOTILLA_HTTP_ADVERTISE: "n2:8080" }
    ports: ["127.0.0.1:${FLOTILLA_HTTP_PORT_2:-8082}:8080"]
    volumes: ["n2:/var/lib/flotilla", "keys:/run/flotilla:ro"]
    networks: { clients: {}, peers: { aliases: [n2.peers] } }

  n3:
    <<: *node
    hostname: n3
    environment: { <<: *environment, FLOTILLA_NODE_ID: n3, FLOTILLA_HTTP_ADVERTISE: "n3:8080" }
    ports: ["127.0.0.1:${FLOTILLA_HTTP_PORT_3:-8083}:8080"]
    volumes: ["n3:/var/lib/flotilla", "keys:/run/flotilla:ro"]
    networks: { clients: {}, peers: { aliases: [n3.peers] } }

  n4:
    <<: *node
    profiles: [five]
    hostname: n4
    environment:
      <<: *environment
      FLOTILLA_NODE_ID: n4
      FLOTILLA_HTTP_ADVERTISE: "n4:8080"
      FLOTILLA_PEER_ADVERTISE: n4.peers:7080
    ports: ["127.0.0.1:${FLOTILLA_HTTP_PORT_4:-8084}:8080"]
    volumes: ["n4:/var/lib/flotilla", "keys:/run/flotilla:ro"]
    networks: { clients: {}, peers: { aliases: [n4.peers] } }

  n5:
    <<: *node
    profiles: [five]
    hostname: n5
    environment:
      <<: *environment
      FLOTILLA_NODE_ID: n5
      FLOTILLA_HTTP_ADVERTISE: "n5:8080"
      FLOTILLA_PEER_ADVERTISE: n5.peers:7080
    ports: ["127.0.0.1:${FLOTILLA_HTTP_PORT_5:-8085}:8080"]
    volumes: ["n5:/var/lib/flotilla", "keys:/run/flotilla:ro"]
    networks: { clients: {}, peers: { aliases: [n5.peers] } }

  # A node without votes that serves clients of etcd; see docs/etcd.md.
  etcd:
    <<: *node
    profiles: [etcd]
    hostname: etcd
    environment:
      <<: *environment
      FLOTILLA_NODE_ID: etcd
      FLOTILLA_ROLE: reader
      FLOTILLA_ETCD_LISTEN: "2379"
      FLOTILLA_HTTP_ADVERTISE: "etcd:8080"
      FLOTILLA_PEER_ADVERTISE: etcd.peers:7080
    ports: ["127.0.0.1:${FLOTILLA_ETCD_PORT:-2379}:2379"]
    volumes: ["etcd:/var/lib/flotilla", "keys:/run/flotilla:ro"]
    networks: { clients: {}, peers: { aliases: [etcd.peers] } }

  prometheus:
    image: prom/prometheus:v3.13.0
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=35d
    volumes:
      - ./deploy/prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/prometheus/rules:/etc/prometheus/rules:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:${FLOTILLA_PROMETHEUS_PORT:-9090}:9090"]
    networks: [clients]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging: *logging

  grafana:
    image: grafana/grafana:13.2.0
    restart: unless-stopped
    environment:
      # Everybody on this machine can see the dashboards without a password. Logins are disabled.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      # An update of the plugin for Prometheus fails on a read-only root, and leaves it unloaded.
      GF_PLUGINS_PREINSTALL_AUTO_UPDATE: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/flotilla-dashboards/overview.json
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/var/lib/flotilla-dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    networks: [clients]
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging: *logging

networks:
  clients: {}
  # Traffic between nodes only. Clients cannot reach this network.
  peers: { internal: true }

volumes:
  keys: {}
  n1: {}
  n2: {}
  n3: {}
  n4: {}
  n5: {}
  etcd: {}
  prometheus: {}
  grafana: {}
