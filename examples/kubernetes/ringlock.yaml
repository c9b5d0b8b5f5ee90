# Three Redis servers for ringlock that restart one at a time, without losing a lease.
# README.md explains the image, the first start and the timeouts.
#
# This example was not run on a real cluster. Its commands are tested against local servers.
# The servers have no password: restrict access to them before you use it in production.
apiVersion: v1
kind: Service
metadata:
  name: ringlock
  namespace: locks
spec:
  clusterIP: None
  # A terminating pod keeps serving while its hook waits, so its DNS name must keep resolving.
  publishNotReadyAddresses: true
  selector:
    app: ringlock
  ports:
    - name: redis
      port: 6379
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringlock
  namespace: locks
data:
  ringlock.toml: |
    [router]
    replicas = 3 # every key stays available while one pod is away
    ttl = "10s"
    max_ttl = "30s"
    view_lease = "10s"

    # Each node has the name of its pod.
    [[node]]
    name = "ringlock-0"
    url = "redis://ringlock-0.ringlock.locks.svc.cluster.local:6379"

    [[node]]
    name = "ringlock-1"
    url = "redis://ringlock-1.ringlock.locks.svc.cluster.local:6379"

    [[node]]
    name = "ringlock-2"
    url = "redis://ringlock-2.ringlock.locks.svc.cluster.local:6379"
  pre-stop.sh: |
    # Waits until this pod's server may stop. Kubernetes stops the server whatever the exit
    # code is, and a hook's output is not in the pod's log, so the result goes to the volume.
    output=$(ringlock seal "$HOSTNAME" --timeout "$SEAL_TIMEOUT" 2>&1)
    code=$?
    printf '%s: exit code %s\n%s\n' "$(date -u)" "$code" "$output" >>/data/pre-stop.log
    exit "$code"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringlock
  namespace: locks
spec:
  serviceName: ringlock
  replicas: 3
  # With OrderedReady, a pod is not recreated while a lower-numbered pod is terminating,
  # and that pod's hook would wait for it in vain. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # If a hook is cut short, the node needs 2 × max_ttl + view_lease to recover before the next pod stops.
  minReadySeconds: 75
  selector:
    matchLabels:
      app: ringlock
  template:
    metadata:
      labels:
        app: ringlock
    spec:
      # SEAL_TIMEOUT + 30 s for the server to shut down
      terminationGracePeriodSeconds: 390
      securityContext:
        # The user `redis` of the base image
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: ringlock
      containers:
        - name: redis
          # Your build of the Dockerfile in this directory
          image: redis-ringlock:1
          command: ["redis-server"]
          args: [
            "--port", "6379",
            "--dir", "/data",
            "--appendonly", "yes",
            "--maxmemory-policy", "noeviction",
            "--protected-mode", "no",
          ]
          env:
            - name: RINGLOCK_CONFIG
              value: /etc/ringlock/ringlock.toml
            # 3 pods × (90 s for a restart + 30 s max_ttl)
            - name: SEAL_TIMEOUT
              value: 360s
          ports:
            - name: redis
              containerPort: 6379
          lifecycle:
            preStop:
              exec:
                command: ["sh", "/etc/ringlock/pre-stop.sh"]
          readinessProbe:
            exec:
              # redis-cli also exits with 0 while the server is loading its data.
              command: ["sh", "-c", "redis-cli -p 6379 ping | grep -qE '^(PONG|NOAUTH)'"]
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - name: data
              mountPath: /data
            - name: config
              mountPath: /etc/ringlock
      volumes:
        - name: config
          configMap:
            name: ringlock
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 1Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringlock
  namespace: locks
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: ringlock
