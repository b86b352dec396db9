# Scrapes every node of the cluster that docker-compose.yml starts with deploy/secure.yml.
global:
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s
  # The links in alerts begin with this URL, at which a browser reaches a node.
  external_labels: { flotilla_url: "https://localhost:8081" }

rule_files:
  - rules/recording.yml
  - rules/alerts.yml

scrape_configs:
  - job_name: flotilla
    # The token belongs to a user whose role allows `metrics`. Some releases of Prometheus need the
    # type for `http_sd_configs`.
    authorization: &token { type: Bearer, credentials_file: /run/monitoring/token }
    tls_config: &authority { ca_file: /run/monitoring/ca.crt }
    http_sd_configs:
      - url: "https://n1:8080/v1/nodes/targets"
        refresh_interval: 10s
        authorization: *token
        tls_config: *authority
      - url: "https://n2:8080/v1/nodes/targets"
        refresh_interval: 10s
        authorization: *token
        tls_config: *authority
      - url: "https://n3:8080/v1/nodes/targets"
        refresh_interval: 10s
        authorization: *token
        tls_config: *authority
