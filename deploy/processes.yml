# Runs two nodes in each container of docker-compose.yml:
#
#   docker compose -f docker-compose.yml -f deploy/processes.yml up -d --build
#
# The container n1 then has the nodes n1 and n1.2, at http://localhost:8081 and 8181. Other
# containers reach them at n1:8080 and n1:8081. See docs/nodes.md.

x-node: &node # Each process has a memory budget of 1GiB.
  mem_limit: 2g
  # The supervisor kills a process after 30 seconds.
  stop_grace_period: 40s
  environment:
    FLOTILLA_PROCESSES: "2"

services:
  n1: { <<: *node, ports: ["127.0.0.1:8181:8081"] }
  n2: { <<: *node, ports: ["127.0.0.1:8182:8081"] }
  n3: { <<: *node, ports: ["127.0.0.1:8183:8081"] }
  n4: { <<: *node, ports: ["127.0.0.1:8184:8081"] }
  n5: { <<: *node, ports: ["127.0.0.1:8185:8081"] }
