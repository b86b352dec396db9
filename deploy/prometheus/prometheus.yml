# Scrapes every node of the cluster that docker-compose.yml starts.
global:
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s
  # The links in alerts begin with this URL, at which a browser reaches a node.
  external_labels: { flotilla_url: "http://localhost:8081" }

rule_files:
  - rules/recording.yml
  - rules/alerts.yml

scrape_configs:
  - job_name: flotilla
    # Any node returns a list of all nodes, including those that join later. Its answer sets
    # `instance` to the node's id. While one node is down, another one answers.
    http_sd_configs:
      - { url: "http://n1:8080/v1/nodes/targets", refresh_interval: 10s }
      - { url: "http://n2:8080/v1/nodes/targets", refresh_interval: 10s }
      - { url: "http://n3:8080/v1/nodes/targets", refresh_interval: 10s }
