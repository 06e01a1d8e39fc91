# Alerts for discoagent. `discoctl manual monitoring` explains them, and has the scrape configuration.
groups:
  # These need one job for each cluster, whose name begins with `discoagent-cluster`. It scrapes
  # /metrics/cluster from two or three hosts. Dropping `instance` makes one alert of their answers.
  # Without `honor_labels`, a label on the targets renames that of a metric to `exported_...`.
  - name: discoagent-cluster
    rules:
      # In a crash loop the series is 0, absent and sometimes 1. So a 0 counts for 15 minutes, unless
      # a host has had a usable instance throughout the last minute. The count proves that, because
      # a missing sample does not lower the minimum. Only the hosts with the most answers reach it.
      - alert: DiscoagentServiceDown
        expr: |
          max without (instance) (discoagent_service_usable_instances) == 0
          or (
            min without (instance) (min_over_time(discoagent_service_usable_instances[15m])) == 0
            unless max without (instance) (
              min_over_time(discoagent_service_usable_instances[1m]) > 0
              and count_over_time(discoagent_service_usable_instances[1m])
                >= ignoring (instance, service, exported_service) group_left ()
                max without (instance) (sum_over_time(up{job=~"discoagent-cluster.*"}[1m]))
            )
            and ignoring (service, exported_service)
              max without (instance) (max_over_time(up{job=~"discoagent-cluster.*"}[1m])) == 1
          )
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "The service {{ or $labels.exported_service $labels.service }} has no usable instance."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-service-has-no-usable-instance

      # A service without any instance has no series, unless the job names it in `expect`. It is back
      # when a host has had it throughout the last minute. The last clause, as in the rule above,
      # keeps failed scrapes from raising this for each service.
      - alert: DiscoagentServiceGone
        expr: |
          max without (instance) (max_over_time(discoagent_service_usable_instances[1h])) > 0
          unless max without (instance) (
            count_over_time(discoagent_service_usable_instances[1m])
              >= ignoring (instance, service, exported_service) group_left ()
              max without (instance) (sum_over_time(up{job=~"discoagent-cluster.*"}[1m]))
          )
          and ignoring (service, exported_service)
            max without (instance) (max_over_time(up{job=~"discoagent-cluster.*"}[1m])) == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "The service {{ or $labels.exported_service $labels.service }} was usable recently, and has no instance now."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-service-is-gone

      - alert: DiscoagentNodeDown
        expr: min without (instance) (discoagent_node_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The node {{ or $labels.exported_node $labels.node }} is down, and its instances are hidden."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-node-does-not-come-back

      # Agents learn of other datacenters from their gateways, and forget them at a restart. So this
      # series remembers them: it is 1 from when a host lists another datacenter, until a gateway
      # answers that does not read it. /metrics has these metrics too, so the job must be named.
      - record: discoagent:datacenter_expected
        expr: |
          max without (instance, state) (
            discoagent_datacenter_state{job=~"discoagent-cluster.*", state="local"}
          ) == bool 0
          or (
            0 * (last_over_time(discoagent:datacenter_expected[1d]) == 1)
            and ignoring (datacenter, exported_datacenter)
              max without (instance) (discoagent_datacenter_gateways{job=~"discoagent-cluster.*"}) > 0
          )
          or (
            last_over_time(discoagent:datacenter_expected[1d]) == 1
            and ignoring (datacenter, exported_datacenter)
              max without (instance) (up{job=~"discoagent-cluster.*"})
          )

      # The second part is for a datacenter that no host lists any longer. Its 90 s outlast a reboot
      # of the scraped hosts, but are too short to raise the alert while no scrape succeeds.
      - alert: DiscoagentDatacenterUnreachable
        expr: |
          min without (instance, state) (
            discoagent_datacenter_state{job=~"discoagent-cluster.*", state="unreachable"}
          ) == 1
          or (
            discoagent:datacenter_expected == 1
            unless max without (instance, state) (discoagent_datacenter_state{job=~"discoagent-cluster.*"})
            and ignoring (datacenter, exported_datacenter)
              max without (instance) (max_over_time(up{job=~"discoagent-cluster.*"}[90s])) == 1
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The datacenter {{ or $labels.exported_datacenter $labels.datacenter }} is unreachable."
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

  # These need /metrics of each host, in jobs whose names begin with `discoagent-agents`.
  - name: discoagent-agents
    rules:
      # The host or its door does not answer, the door has no agent, or the agent keeps restarting.
      - alert: DiscoagentAgentDown
        expr: |
          min_over_time(up{job=~"discoagent-agents.*"}[1m]) == 0
          or min without (door) (min_over_time(discoagent_door_following{door="http"}[1m])) == 0
          or resets(discoagent_uptime_seconds[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent at {{ $labels.instance }} does not answer, or keeps restarting."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-agent-is-down

      # In the rules below, `last_over_time` keeps a failed scrape from restarting the wait.
      - alert: DiscoagentAgentAlone
        expr: last_over_time(discoagent_alone[2m]) == 1 or last_over_time(discoagent_isolated[2m]) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent at {{ $labels.instance }} does not reach its cluster."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-agent-is-alone

      - alert: DiscoagentAgentOverloaded
        # An agent that sheds changes keeps its event loop responsive, so only the counter shows it.
        expr: >
          last_over_time(discoagent_overloaded[2m]) == 1
          or sum without (what) (increase(discoagent_mesh_total{what="router.backlog"}[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent at {{ $labels.instance }} gets too little CPU time."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-overloaded-host

      - alert: DiscoagentStateNotWritable
        expr: last_over_time(discoagent_state_error[2m]) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent at {{ $labels.instance }} cannot write its state, so a restart would lose changes."
          runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#the-state-directory-cannot-be-written
