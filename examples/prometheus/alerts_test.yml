# Run with `promtool test rules alerts_test.yml`. The series have one sample a minute.
rule_files:
  - alerts.yml

tests:
  - name: a service is down only if no host sees a usable instance
    interval: 1m
    input_series:
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="web"}
        values: 2 0 0 0 0 0 0 1 1
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="b", service="web"}
        values: 2 2 2 0 0 0 0 1 1
      - series: discoagent_service_usable_instances{job="discoagent-cluster-west", instance="w", service="web"}
        values: 1+0x8
    alert_rule_test:
      - { alertname: DiscoagentServiceDown, eval_time: 5m }
      - alertname: DiscoagentServiceDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: discoagent-cluster, service: web, severity: critical }
            exp_annotations:
              summary: The service web has no usable instance.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-service-has-no-usable-instance
      - { alertname: DiscoagentServiceDown, eval_time: 7m }

  - name: a service is gone for an hour, unless it was never usable, or one host still has it
    interval: 1m
    input_series:
      - series: up{job="discoagent-cluster", instance="a"}
        values: 1+0x70
      - series: up{job="discoagent-cluster", instance="b"}
        values: 1+0x70
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="web"}
        values: 1 1 stale
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="b", service="web"}
        values: 1 1 stale
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="never"}
        values: 0 0 stale
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="db"}
        values: 1 1 stale
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="b", service="db"}
        values: 1+0x70
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="expected"}
        values: 1 0+0x69
    alert_rule_test:
      - { alertname: DiscoagentServiceGone, eval_time: 4m }
      - alertname: DiscoagentServiceGone
        eval_time: 6m
        exp_alerts: &web-is-gone
          - exp_labels: { job: discoagent-cluster, service: web, severity: critical }
            exp_annotations:
              summary: The service web was usable recently, and has no instance now.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-service-is-gone
      - { alertname: DiscoagentServiceGone, eval_time: 60m, exp_alerts: *web-is-gone }
      - { alertname: DiscoagentServiceGone, eval_time: 62m }

  - name: a node is down although another host still sees it
    interval: 1m
    input_series:
      - series: discoagent_node_up{job="discoagent-cluster", instance="a", node="c"}
        values: 1 0 0 0 1
      - series: discoagent_node_up{job="discoagent-cluster", instance="b", node="c"}
        values: 1 1 1 1 1
    alert_rule_test:
      - { alertname: DiscoagentNodeDown, eval_time: 2m }
      - alertname: DiscoagentNodeDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: discoagent-cluster, node: c, severity: warning }
            exp_annotations:
              summary: The node c is down, and its instances are hidden.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-node-does-not-come-back
      - { alertname: DiscoagentNodeDown, eval_time: 4m }

  - name: a datacenter is unreachable if all hosts of the cluster's job say so
    interval: 1m
    input_series:
      - series: discoagent_datacenter_state{job="discoagent-cluster", instance="a", datacenter="west", state="unreachable"}
        values: 1 1 1 1 1 1
      - series: discoagent_datacenter_state{job="discoagent-cluster", instance="b", datacenter="west", state="unreachable"}
        values: 0 0 0 1 1 1
      - series: discoagent_datacenter_state{job="discoagent-cluster", instance="a", datacenter="north", state="stale"}
        values: 1 1 1 1 1 1
      - series: discoagent_datacenter_state{job="discoagent-agents", instance="a", datacenter="west", state="unreachable"}
        values: 1 1 1 1 1 1
    alert_rule_test:
      - { alertname: DiscoagentDatacenterUnreachable, eval_time: 4m }
      - alertname: DiscoagentDatacenterUnreachable
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: discoagent-cluster, datacenter: west, severity: critical }
            exp_annotations:
              summary: The datacenter west is unreachable.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#a-datacenter-is-unreachable

  - name: a cluster is unobserved if all its targets are down, and its services are not called gone
    interval: 1m
    input_series:
      - series: up{job="discoagent-cluster-east", instance="a"}
        values: 1 0 0 0 0 0
      - series: up{job="discoagent-cluster-east", instance="b"}
        values: 1 1 1 0 0 0
      - series: discoagent_service_usable_instances{job="discoagent-cluster-east", instance="b", service="web"}
        values: 1 1 1 stale
      - series: up{job="discoagent-cluster-west", instance="w"}
        values: 1 1 1 1 1 1
      - series: up{job="discoagent-agents", instance="a"}
        values: 0 0 0 0 0 0
    alert_rule_test:
      - { alertname: DiscoagentClusterUnobserved, eval_time: 4m }
      - alertname: DiscoagentClusterUnobserved
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: discoagent-cluster-east, severity: critical }
            exp_annotations:
              summary: The job discoagent-cluster-east has no target that is up, so outages go unnoticed.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#prometheus-cannot-scrape-the-cluster
      - { alertname: DiscoagentServiceGone, eval_time: 5m }

  - name: a cluster is unobserved if its job has a wrong name
    interval: 1m
    input_series:
      - series: up{job="disco-cluster", instance="a"}
        values: 1 1 1
    alert_rule_test:
      - alertname: DiscoagentClusterUnobserved
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The job discoagent-cluster has no target that is up, so outages go unnoticed.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#prometheus-cannot-scrape-the-cluster

  - name: an agent is down if its host is off, or its door has no agent, but not during a reboot
    interval: 1m
    input_series:
      - series: up{job="discoagent-agents", instance="a"}
        values: 0 0 0 1 1 1
      - series: discoagent_door_following{job="discoagent-agents", instance="a", door="http"}
        values: _ _ _ 0 0 0
      - series: up{job="discoagent-agents", instance="b"}
        values: 0 0 1 1 1 1
      - series: up{job="node", instance="c"}
        values: 0 0 0 0 0 0
    alert_rule_test:
      - { alertname: DiscoagentAgentDown, eval_time: 4m }
      - alertname: DiscoagentAgentDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, instance: a, severity: warning }
            exp_annotations:
              summary: The agent at a does not answer, or keeps restarting.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-agent-is-down

  - name: an agent is alone, or isolated
    interval: 1m
    input_series:
      - series: discoagent_alone{job="discoagent-agents", instance="a"}
        values: 1+0x5
      - series: discoagent_isolated{job="discoagent-agents", instance="a"}
        values: 0+0x5
      - series: discoagent_alone{job="discoagent-agents", instance="b"}
        values: 0+0x5
      - series: discoagent_isolated{job="discoagent-agents", instance="b"}
        values: 1+0x5
      - series: discoagent_alone{job="discoagent-agents", instance="c"}
        values: 1 0+0x4
    alert_rule_test:
      - { alertname: DiscoagentAgentAlone, eval_time: 4m }
      - alertname: DiscoagentAgentAlone
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, instance: a, severity: warning }
            exp_annotations:
              summary: The agent at a does not reach its cluster.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-agent-is-alone
          - exp_labels: { job: discoagent-agents, instance: b, severity: warning }
            exp_annotations:
              summary: The agent at b does not reach its cluster.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-agent-is-alone

  - name: an agent is overloaded for longer than a moment, and a scrape fails meanwhile
    interval: 1m
    input_series:
      - series: discoagent_overloaded{job="discoagent-agents", instance="a"}
        values: 1 1 stale 1 1 1
      - series: discoagent_overloaded{job="discoagent-agents", instance="b"}
        values: 1 1 0 0 0 1
    alert_rule_test:
      - { alertname: DiscoagentAgentOverloaded, eval_time: 4m }
      - alertname: DiscoagentAgentOverloaded
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, instance: a, severity: warning }
            exp_annotations:
              summary: The agent at a gets too little CPU time.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-overloaded-host

  - name: an agent keeps shedding changes, and others shed one burst or count something else
    interval: 30s
    input_series:
      - series: discoagent_mesh_total{job="discoagent-agents", instance="a", what="router.backlog"}
        values: 10+100x14
      - series: discoagent_mesh_total{job="discoagent-agents", instance="b", what="router.backlog"}
        values: 10 500 900x12
      - series: discoagent_mesh_total{job="discoagent-agents", instance="c", what="router.identity"}
        values: 10+100x14
    alert_rule_test:
      - { alertname: DiscoagentAgentOverloaded, eval_time: 4m }
      - alertname: DiscoagentAgentOverloaded
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, instance: a, severity: warning }
            exp_annotations:
              summary: The agent at a gets too little CPU time.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#an-overloaded-host

  - name: an agent cannot write its state
    interval: 1m
    input_series:
      - series: discoagent_state_error{job="discoagent-agents", instance="a"}
        values: 1+0x5
      - series: discoagent_state_error{job="discoagent-agents", instance="b"}
        values: 0+0x5
    alert_rule_test:
      - { alertname: DiscoagentStateNotWritable, eval_time: 4m }
      - alertname: DiscoagentStateNotWritable
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, instance: a, severity: warning }
            exp_annotations:
              summary: The agent at a cannot write its state, so a restart would lose changes.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#the-state-directory-cannot-be-written

  - name: a host is not back from its turn
    interval: 1m
    input_series:
      - series: discoagent_turn_age_seconds{job="discoagent-agents", instance="a", holder="h7"}
        values: 3500+60x5
      - series: discoagent_turn_age_seconds{job="discoagent-agents", instance="b", holder="h7"}
        values: 3500+60x5
      - series: discoagent_turn_age_seconds{job="discoagent-agents", instance="a", holder="h8"}
        values: 0+60x9
    alert_rule_test:
      - { alertname: DiscoagentTurnStuck, eval_time: 1m }
      - alertname: DiscoagentTurnStuck
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, holder: h7, severity: warning }
            exp_annotations:
              summary: h7 is not back from its turn at maintenance, so other hosts wait.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#patch-and-reboot-a-host
      - { alertname: DiscoagentTurnStuck, eval_time: 9m }

  - name: callers miss a service, beside a search list, a single miss, a missing tag and a full table
    interval: 1m
    input_series:
      - series: discoagent_lookups_total{job="discoagent-agents", instance="a", service="legacy", via="dns", found="false"}
        values: 0+3x6 2+3x13 41x10 # the agent restarts, and later the callers give up
      - series: discoagent_lookups_total{job="discoagent-agents", instance="b", service="legacy", via="socket", found="false"}
        values: 0+1x20 20x10
      - series: discoagent_lookups_total{job="discoagent-agents", instance="a", service="(unknown)", via="dns", found="false"}
        values: 0+100x30
      - series: discoagent_lookups_total{job="discoagent-agents", instance="a", service="(others)", via="dns", found="false"}
        values: 0+100x30
      - series: discoagent_lookups_total{job="discoagent-agents", instance="a", service="once", via="socket", found="false"}
        values: 0 1x29
      - series: discoagent_lookups_total{job="discoagent-agents", instance="a", service="busy", via="http", found="true"}
        values: 0+100x30
      - series: discoagent_lookups_total{job="discoagent-agents", instance="a", service="web", via="dns", found="false"}
        values: 0+100x30
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="web"}
        values: 2x30
    alert_rule_test:
      - { alertname: DiscoagentServiceMissed, eval_time: 10m }
      - alertname: DiscoagentServiceMissed
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, service: legacy, severity: warning }
            exp_annotations:
              summary: Callers keep asking for legacy, which has no usable instance.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#callers-miss-a-service
      - { alertname: DiscoagentServiceMissed, eval_time: 27m }

  - name: a missed service is usable only in another cluster, and the targets have a label `service`
    interval: 1m
    input_series:
      - series: discoagent_lookups_total{job="discoagent-agents-east", service="host", exported_service="db", found="false"}
        values: 0+1x20
      - series: discoagent_lookups_total{job="discoagent-agents-west", service="host", exported_service="db", found="false"}
        values: 0+1x20
      - series: discoagent_lookups_total{job="discoagent-agents-west", service="host", exported_service="(unknown)", found="false"}
        values: 0+1x20
      - series: discoagent_service_usable_instances{job="discoagent-cluster-east", service="db"}
        values: 0x14 1x5
      - series: discoagent_service_usable_instances{job="discoagent-cluster-west", service="host", exported_service="db"}
        values: 1x20
    alert_rule_test:
      - alertname: DiscoagentServiceMissed
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: discoagent-agents-east, service: db, severity: warning }
            exp_annotations:
              summary: Callers keep asking for db, which has no usable instance.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#callers-miss-a-service
      - { alertname: DiscoagentServiceMissed, eval_time: 16m }

  - name: a template follows a service that ends, beside the followers of a healthy and a remote one
    interval: 1m
    input_series:
      - series: discoagent_followers{job="discoagent-agents", instance="a", service="legacy", via="socket"}
        values: 1x59 stale
      - series: discoagent_followers{job="discoagent-agents", instance="a", service="web", via="socket"}
        values: 1x70
      - series: discoagent_followers{job="discoagent-agents", instance="a", service="remote", via="socket"}
        values: 1x70
      - series: discoagent_followers{job="discoagent-agents", instance="a", service="(unknown)", via="xds"}
        values: 1x70
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="legacy"}
        values: 1x4 stale
      - series: discoagent_service_usable_instances{job="discoagent-cluster", instance="a", service="web"}
        values: 2x70
    alert_rule_test:
      - { alertname: DiscoagentServiceMissed, eval_time: 14m }
      - alertname: DiscoagentServiceMissed
        eval_time: 59m
        exp_alerts:
          - exp_labels: { job: discoagent-agents, service: legacy, severity: warning }
            exp_annotations:
              summary: Callers keep asking for legacy, which has no usable instance.
              runbook_url: file:///usr/share/doc/discoagent/manual/runbooks.md#callers-miss-a-service
      - { alertname: DiscoagentServiceMissed, eval_time: 63m }
