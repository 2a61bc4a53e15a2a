# An application with a guest as its sidecar, native since Kubernetes 1.29: it
# starts before the application and ends after it. The application needs no change: it
# listens on its port, and is an instance of the swarm's service "web".
#
#   kubectl -n ovnd exec manager-0 -- ovnd service create -d --sidecar --name web --network app -p 8080:80
#   kubectl apply -f sidecar.yaml
#
# Pods must reach the manager's node at 2377/tcp, and are faster if they also reach
# 2377/udp: check your NetworkPolicies. manager.yaml says how to create the secret.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      # Time for the guest to drain and leave after the application has ended.
      terminationGracePeriodSeconds: 40
      securityContext:
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: ovnd
          image: ghcr.io/ovnd/ovnd:latest
          restartPolicy: Always
          args:
            - up
            - --foreground
            # The guest leaves and deletes its state when the pod ends.
            - --ephemeral
            - --hostname=$(POD)
            - --service=web
            # For programs in this pod that run as user 65532:
            # ALL_PROXY=socks5h://127.0.0.1:1080
            - --proxy=127.0.0.1:1080
            - --proxy-network=app
            - $(MANAGER)
          env:
            # A directory below the volume's, which belongs to root.
            - {name: OVND_STATE_DIR, value: /var/lib/ovnd/node}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: OVND_JOIN_TOKEN
              valueFrom:
                secretKeyRef: {name: ovnd-join, key: token}
            - name: MANAGER
              valueFrom:
                secretKeyRef: {name: ovnd-join, key: manager}
          # The application starts once this has succeeded.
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
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          volumeMounts:
            - {name: ovnd, mountPath: /var/lib/ovnd}
            - {name: tmp, mountPath: /tmp}
      containers:
        - name: web
          image: nginx:alpine
          ports:
            - {containerPort: 80}
      volumes:
        - name: ovnd
          emptyDir: {}
        - name: tmp
          emptyDir: {}
