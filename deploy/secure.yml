# Adds TLS, users and an audit log to the cluster of docker-compose.yml:
#
#   docker compose -f docker-compose.yml -f deploy/secure.yml up -d --build
#   docker compose exec n1 flotilla status
#
# The first start creates the certificates and the first administrator's token in the volume `keys`.
# For clients outside of the containers, copy the authority's certificate and the token:
#
#   docker compose exec n1 cat /run/flotilla/ca.crt > ca.crt
#   docker compose exec n1 cat /run/flotilla/administrator > token
#   curl --cacert ca.crt -H "Authorization: Bearer $(cat token)" https://localhost:8081/v1/access
#
# The token works until another administrator has one. Every `up` renews the certificates, which are
# valid for a year. See docs/security.md.

x-environment: &environment
  FLOTILLA_BOOTSTRAP_TOKEN_FILE: /run/flotilla/administrator
  FLOTILLA_AUDIT_LOG: "-"
  # With certificates, nodes do not need the cluster secret.
  FLOTILLA_CLUSTER_SECRET_FILE: ""
  FLOTILLA_INSECURE: ""
  # For the command `flotilla` in these containers.
  FLOTILLA_CA: &authority /run/flotilla/ca.crt
  FLOTILLA_TOKEN: &administrator "@/run/flotilla/administrator"

services:
  # Issues the certificates. Only root can read the key of the authority.
  keys:
    command:
      - |
        cd /run/flotilla
        test -s administrator || { head -c 32 /dev/urandom | base64 > new; mv new administrator; }
        node /opt/flotilla/dist/scripts/certs.js --out . --nodes n1,n2,n3,n4,n5 --processes 8 \
          --names n1.peers,n2.peers,n3.peers,n4.peers,n5.peers
        chmod a+r n?/tls.key

  n1: { environment: { <<: *environment, FLOTILLA_TLS_DIR: /run/flotilla/n1 } }
  n2: { environment: { <<: *environment, FLOTILLA_TLS_DIR: /run/flotilla/n2 } }
  n3: { environment: { <<: *environment, FLOTILLA_TLS_DIR: /run/flotilla/n3 } }
  n4: { environment: { <<: *environment, FLOTILLA_TLS_DIR: /run/flotilla/n4 } }
  n5: { environment: { <<: *environment, FLOTILLA_TLS_DIR: /run/flotilla/n5 } }

  # Creates a user for Prometheus that can only read metrics. The container then exits.
  accounts:
    image: ${FLOTILLA_IMAGE:-flotilla:local}
    user: root
    entrypoint: [sh, -ec]
    command:
      - |
        cp /run/flotilla/ca.crt /run/monitoring/
        test -s /run/monitoring/token || {
          flotilla role put monitoring metrics
          flotilla user put prometheus monitoring
          flotilla token create prometheus > /run/monitoring/new
          mv /run/monitoring/new /run/monitoring/token
        }
        echo "docker compose exec n1 cat /run/flotilla/administrator shows the administrator's token"
    environment:
      FLOTILLA_ENDPOINTS: n1:8080,n2:8080,n3:8080
      FLOTILLA_CA: *authority
      FLOTILLA_TOKEN: *administrator
      FLOTILLA_TIMEOUT: 2m
    depends_on: { keys: { condition: service_completed_successfully } }
    volumes: ["keys:/run/flotilla:ro", "monitoring:/run/monitoring"]
    networks: [clients]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  prometheus:
    # Prometheus reads the authority's certificate only when it starts.
    depends_on: { accounts: { condition: service_completed_successfully } }
    volumes:
      - ./deploy/prometheus/secure.yml:/etc/prometheus/prometheus.yml:ro
      - monitoring:/run/monitoring:ro

volumes:
  monitoring: {}
