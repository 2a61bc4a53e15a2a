# A manager for guests. They reach it by the name of its Service, so its pod may get a new address.
#
#   kubectl apply -f manager.yaml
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
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: manager
  namespace: ovnd
spec:
  serviceName: manager
  replicas: 1
  selector:
    matchLabels: {app: ovnd-manager}
  template:
    metadata:
      labels: {app: ovnd-manager}
    spec:
      # Time for the node to end its tasks.
      terminationGracePeriodSeconds: 40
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
          args: [up, --foreground, --tun=never, "--probes=:9323", --log-format=json]
          env:
            # A directory below the volume's, which belongs to root.
            - {name: OVND_STATE_DIR, value: /var/lib/ovnd/node}
          ports:
            - {name: swarm, containerPort: 2377}
            - {name: guests, containerPort: 2377, protocol: UDP}
            - {name: metrics, containerPort: 9323}
          startupProbe: {httpGet: {path: /startupz, port: 9323}, periodSeconds: 1, failureThreshold: 120}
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
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
