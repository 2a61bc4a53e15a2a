# An application with a guest as its sidecar, native since Kubernetes 1.29: it
# starts before the application and ends after it. The application needs no change: it
# listens on its port, is an instance of the swarm's service "web", and finds the
# service "db" at localhost:5432.
#
#   kubectl -n ovnd exec manager-0 -- ovnd service create -d --name db --network app --env PORT=5432 ovnd/whoami
#   kubectl -n ovnd exec manager-0 -- ovnd service create -d --sidecar --name web --network app -p 8080:80
#   kubectl apply -f sidecar.yaml
#
# Pods must reach the manager at 2377/tcp, and are faster if they also reach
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
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: web
          image: nginxinc/nginx-unprivileged:alpine
          ports:
            - {containerPort: 8080}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      # Add the rest to your own pod.
      initContainers:
        - name: ovnd
          image: ghcr.io/ovnd/ovnd-guest:latest
          restartPolicy: Always
          args: [up, --foreground, --ephemeral, --join-token-file=/etc/ovnd/token, "--probes=:9323", --log-format=json, manager.ovnd]
          env:
            - {name: OVND_SERVICE, value: web=8080}
            - {name: OVND_SERVICE_CHECK, value: /}
            - {name: OVND_FORWARD, value: "db:5432"}
            - {name: OVND_ALL_USERS, value: "true"}
            - {name: OVND_STATE_DIR, value: /var/lib/ovnd/node}
          startupProbe: {httpGet: {path: /startupz, port: 9323}, periodSeconds: 1, failureThreshold: 120}
          readinessProbe: {httpGet: {path: /readyz, port: 9323}, periodSeconds: 1, failureThreshold: 5}
          livenessProbe: {httpGet: {path: /livez, port: 9323}, timeoutSeconds: 10}
          securityContext: {runAsUser: 65532, allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 256Mi}}
          volumeMounts:
            - {name: ovnd, mountPath: /var/lib/ovnd}
            - {name: ovnd-join, mountPath: /etc/ovnd, readOnly: true}
      volumes:
        - {name: ovnd, emptyDir: {}}
        - {name: ovnd-join, secret: {secretName: ovnd-join}}
