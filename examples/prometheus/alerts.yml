# Alerts for discoagent. `discoctl manual monitoring` explains them, and has the scrape configuration.
groups:
  # These need one job for each cluster, whose name begins with `discoagent-cluster`. It scrapes
  # /metrics/cluster from two or three hosts. Dropping `instance` makes one alert of their answers.
  - name: discoagent-cluster
    rules:
      - alert: DiscoagentServiceDown
        expr: max without (instance) (discoagent_service_usable_instances) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The service {{ $labels.service }} has no usable instance."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-service-has-no-usable-instance

      # A service without any instance has no series, unless the job names it in `expect`.
      # To leave out services that end on purpose, add a matcher such as {service!~"batch-.*"} to
      # the first selector. The last line keeps a failed scrape from raising this for each service.
      - alert: DiscoagentServiceGone
        expr: |
          max without (instance) (max_over_time(discoagent_service_usable_instances[1h])) > 0
          unless max without (instance) (discoagent_service_usable_instances)
          and ignoring (service) max without (instance) (up{job=~"discoagent-cluster.*"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The service {{ $labels.service }} was usable recently, and has no instance now."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-service-is-gone

      - alert: DiscoagentNodeDown
        expr: min without (instance) (discoagent_node_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The node {{ $labels.node }} is down, and its instances are hidden."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-node-does-not-come-back

      # /metrics has this metric too, so the job must be named.
      - alert: DiscoagentDatacenterUnreachable
        expr: |
          min without (instance, state) (
            discoagent_datacenter_state{job=~"discoagent-cluster.*", state="unreachable"}
          ) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The datacenter {{ $labels.datacenter }} is unreachable."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-datacenter-is-unreachable

      # The second line notices that there is no such job at all, as after a typo in its name.
      - alert: DiscoagentClusterUnobserved
        expr: |
          max without (instance) (up{job=~"discoagent-cluster.*"}) == 0
          or absent(up{job=~"discoagent-cluster.*"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'The job {{ or $labels.job "discoagent-cluster" }} has no target that is up, so outages go unnoticed.'
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#prometheus-cannot-scrape-the-cluster

  # These need /metrics of each host.
  - name: discoagent-agents
    rules:
      - alert: DiscoagentAgentAlone
        expr: discoagent_alone == 1 or discoagent_isolated == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent at {{ $labels.instance }} does not reach its cluster."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-agent-is-alone

      - alert: DiscoagentAgentOverloaded
        expr: discoagent_overloaded == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent at {{ $labels.instance }} gets too little processor time."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-overloaded-host

      - alert: DiscoagentStateNotWritable
        expr: discoagent_state_error == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent at {{ $labels.instance }} cannot write its state, so a restart would lose changes."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#the-state-directory-cannot-be-written
