global:
  evaluation_interval: 15s

rule_files:
  - /usr/share/discoagent/alerts.yml

scrape_configs:
  - job_name: discoagent-cluster        # two or three hosts; the name must begin like this
    scrape_interval: 15s                # the rules need 30s or less
    metrics_path: /metrics/cluster
    honor_labels: true                  # the labels of a metric win over those of a target
    params:
      expect: [web, db]                 # the services that must exist
    scheme: https
    tls_config: { ca_file: /etc/prometheus/discoagent-ca.pem }
    authorization: { credentials_file: /etc/prometheus/discoagent.token }
    static_configs:
      - targets: ["10.0.0.1:8501", "10.0.0.2:8501"]

  - job_name: discoagent-agents         # every host; the name must begin like this
    scrape_interval: 15s                # the rules need 30s or less
    scheme: https
    tls_config: { ca_file: /etc/prometheus/discoagent-ca.pem }
    authorization: { credentials_file: /etc/prometheus/discoagent.token }
    static_configs:
      - targets: ["10.0.0.1:8501", "10.0.0.2:8501", "10.0.0.3:8501"]
