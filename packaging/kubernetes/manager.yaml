# A manager. It runs on the labelled node of the cluster with the node's address, because
# a manager must keep its address and a pod does not.
#
#   kubectl label node NODE ovnd/manager=true
#   kubectl apply -f manager.yaml
#   kubectl -n ovnd rollout status statefulset/manager
#
# The secret with which sidecars join, as guests that may serve the service "web":
#
#   kubectl -n ovnd exec manager-0 -- ovnd network create -d overlay --attachable app
#   kubectl create secret generic ovnd-join \
#     --from-literal=token="$(kubectl -n ovnd exec manager-0 -- ovnd invite create -q pods --network app --service web --expires never)" \
#     --from-literal=manager="$(kubectl -n ovnd get pod manager-0 -o jsonpath='{.status.hostIP}'):2377"
apiVersion: v1
kind: Namespace
metadata:
  name: ovnd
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
      nodeSelector: {ovnd/manager: "true"}
      hostNetwork: true
      # Time for the node to end its tasks.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: ovnd
          image: ghcr.io/ovnd/ovnd:latest
          args: [up, --foreground]
          env:
            # A directory below the volume's, which belongs to root.
            - {name: OVND_STATE_DIR, value: /var/lib/ovnd/node}
          ports:
            - {name: swarm, containerPort: 2377}
            - {name: gossip-tcp, containerPort: 7946}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
            - {name: vxlan, containerPort: 4789, protocol: UDP}
          startupProbe:
            exec: {command: [ovnd, status, --wait=4s]}
            timeoutSeconds: 5
            periodSeconds: 5
            failureThreshold: 12
          readinessProbe:
            exec: {command: [ovnd, status, --wait=1s]}
            timeoutSeconds: 3
          livenessProbe:
            exec: {command: [ovnd, status]}
            timeoutSeconds: 10
            failureThreshold: 3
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
