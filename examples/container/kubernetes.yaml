# Three pods, each with a web server and an agent as its sidecar, for Kubernetes 1.29 or later. Put
# your copy of the image into both `image` lines, and create the Secret first, as
# `discoctl manual kubernetes` shows.
apiVersion: v1
kind: Service
metadata:
  name: disco-seeds
spec:
  clusterIP: None # the name stands for the addresses of all pods with an agent
  publishNotReadyAddresses: true # the agents must meet before their pods are ready
  selector:
    discoagent: member
  ports:
    - name: peers
      port: 7800 # a NetworkPolicy must also allow 7801
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 3
  minReadySeconds: 5 # longer than the interval of the agent's check, which may pass after the probe
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
        discoagent: member
      annotations:
        # Only the sidecar's volumes, so that an application's own emptyDir still protects its pod.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: socket,state,tmp
    spec:
      shareProcessNamespace: true # the agent must see the processes of the application
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        - name: agent
          image: localhost/discoagent
          imagePullPolicy: IfNotPresent
          restartPolicy: Always # a sidecar: it starts before the application, and stops after it
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
            - name: DISCOAGENT_BIND
              value: $(POD_IP):7800 # with IPv6: "[$(POD_IP)]:7800"
            - name: DISCOAGENT_JOIN
              value: disco-seeds:7800
            - name: DISCOAGENT_KEY_FILE
              value: /run/key/cluster.key
            - name: DISCOAGENT_LEAVE_ON_STOP # a stopped pod never returns
              value: "true"
            - name: DISCOAGENT_TIMING__FORGET_AFTER # so that stopped pods do not fill `members`
              value: 1m
          # Add no livenessProbe: on a busy node it times out, and stops an agent that works.
          startupProbe:
            exec:
              command: [discoctl, status, --wait-ready, 5s]
            timeoutSeconds: 10
            periodSeconds: 1
            failureThreshold: 60
          resources:
            requests: { cpu: 50m, memory: 64Mi }
          securityContext:
            runAsUser: 7800
            runAsGroup: 7800
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: socket, mountPath: /run/discoagent }
            - { name: state, mountPath: /var/lib/discoagent }
            - { name: key, mountPath: /run/key, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      containers:
        - name: web
          image: localhost/discoagent
          imagePullPolicy: IfNotPresent
          # Without --drain, callers still find a stopping server after it has closed its port.
          command: [discoctl, run, web, --port, "8000", --check, "tcp,interval=2s", --drain, 2s, --]
          args: [python3, -m, http.server, --directory, /tmp, "8000"]
          readinessProbe: # without it, an update stops an old pod before the new one listens
            tcpSocket: { port: 8000 }
            periodSeconds: 2
          securityContext:
            runAsUser: 8000 # neither root nor the agent's user, who may operate the agent
            runAsGroup: 8000
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            # Read-only, so that the application cannot replace the socket.
            - { name: socket, mountPath: /run/discoagent, readOnly: true }
      volumes:
        - { name: socket, emptyDir: {} }
        - { name: state, emptyDir: {} }
        - { name: tmp, emptyDir: {} }
        - name: key
          secret: { secretName: disco-key }
