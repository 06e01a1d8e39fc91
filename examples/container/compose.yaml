# An agent, and two replicas of a web server that register with it. In the root of the repository:
#
#   docker compose -f examples/container/compose.yaml up --build --wait
#   docker compose -f examples/container/compose.yaml exec agent discoctl list
#
# `discoctl manual containers` has the guide.
name: discoagent

x-common: &common
  image: localhost/discoagent
  pull_policy: never
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

services:
  agent:
    <<: *common
    build:
      context: ../..
      dockerfile: examples/container/Containerfile
      args: [BASE] # another base image, if this variable is set
    pid: host # the agent must see the processes of the applications
    hostname: agent # the node's name; under a new name the agent would set its state aside
    environment:
      # Health checks may connect to the ranges from which engines take the addresses of containers.
      DISCOAGENT_POLICY__CHECK_NETWORKS: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
    volumes:
      - socket:/run/discoagent
      - state:/var/lib/discoagent
    healthcheck:
      test: [CMD, discoctl, ping]
      interval: 5s
      start_period: 30s

  web:
    <<: *common
    user: "8000:8000" # neither root nor the agent's user
    # Without --id the replicas would conflict, and without --address they would get the agent's.
    command:
      - sh
      - -c
      - >-
        exec discoctl run web --port 8000 --check tcp
        --id "$$(hostname)" --address "$$(hostname -i | cut -d ' ' -f 1)"
        -- python3 -m http.server --directory /tmp 8000
    deploy:
      replicas: 2
    volumes:
      - socket:/run/discoagent:ro # read-only, so that no application can replace the socket
    depends_on:
      agent:
        condition: service_healthy
    healthcheck: # lets `up --wait` return only when this replica is listed as passing
      test: [CMD-SHELL, 'discoctl list web | grep "$$(hostname)" | grep -q passing']
      interval: 5s
      start_period: 30s

volumes:
  socket:
  state:
