# Three managers for guests, as one swarm. Guests reach them by the name of their Service, so a pod may get a new address.
#
# manager-0 starts the swarm. The other pods wait for its token, and never start a swarm of their own:
#
#   kubectl apply -f manager.yaml
#   kubectl -n ovnd wait --for=condition=Ready --timeout=5m pod/manager-0
#   kubectl -n ovnd create secret generic manager-join \
#     --from-literal=token="$(kubectl -n ovnd exec manager-0 -- ovnd swarm join-token -q manager)"
#   kubectl -n ovnd rollout status statefulset/manager
#
# The secret with which sidecars join, as guests that may serve the service "web":
#
#   kubectl -n ovnd exec manager-0 -- ovnd network create -d overlay --attachable app
#   kubectl create secret generic ovnd-join \
#     --from-literal=token="$(kubectl -n ovnd exec manager-0 -- ovnd invite create -q pods --network app --service web --expires never)"
apiVersion: v1
kind: Namespace
metadata:
  name: ovnd
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: Service
metadata:
  name: manager
  namespace: ovnd
spec:
  selector: {app: ovnd-manager}
  ports:
    - {name: swarm, port: 2377}
    - {name: guests, port: 2377, protocol: UDP}
    # Add each port that a service of the swarm publishes.
    - {name: web, port: 8080}
---
# Raft needs two of the three.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: manager
  namespace: ovnd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ovnd-manager}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: manager
  namespace: ovnd
spec:
  serviceName: manager
  replicas: 3
  # A manager is not ready without a quorum, so none may wait for another.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app: ovnd-manager}
  template:
    metadata:
      labels: {app: ovnd-manager}
    spec:
      # Time for the node to hand over its sidecars, and to end its tasks.
      terminationGracePeriodSeconds: 50
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: ovnd-manager}}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: ovnd
          image: ghcr.io/ovnd/ovnd:latest
          args: [up, --foreground, --tun=never, "--probes=:9323", --log-format=json, "--listen-addr=0.0.0.0:2377"]
          env:
            - {name: OVND_FOUNDER, value: manager-0}
            - {name: OVND_JOIN_TOKEN_FILE, value: /etc/ovnd/token}
            - {name: OVND_JOIN_ADDR, value: manager.ovnd}
            # The Service may send connections for a moment after the pod has begun to stop.
            - {name: OVND_STOP_DELAY, value: 5s}
            # A directory below the volume's, which belongs to root.
            - {name: OVND_STATE_DIR, value: /var/lib/ovnd/node}
          ports:
            - {name: swarm, containerPort: 2377}
            - {name: guests, containerPort: 2377, protocol: UDP}
            - {name: metrics, containerPort: 9323}
          startupProbe: {httpGet: {path: /startupz, port: 9323}, periodSeconds: 1, failureThreshold: 600}
          readinessProbe: {httpGet: {path: /readyz, port: 9323}, periodSeconds: 2, timeoutSeconds: 10}
          livenessProbe: {httpGet: {path: /livez, port: 9323}, timeoutSeconds: 10}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: state, mountPath: /var/lib/ovnd}
            - {name: tmp, mountPath: /tmp}
            - {name: join, mountPath: /etc/ovnd, readOnly: true}
      volumes:
        - name: join
          secret: {secretName: manager-join, optional: true}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
