# Scrapes one swarmpy cluster. Each daemon needs --metrics-addr; see docs/how-to/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job per cluster, with a name that begins with "swarmpy": the alerts and the dashboard group by job.
  - job_name: swarmpy
    static_configs:
      # List every node. Any manager can become the leader, which alone reports the state of the cluster.
      - targets:
          - 10.0.0.1:9324
          - 10.0.0.2:9324
          - 10.0.0.3:9324
