# SPDX-License-Identifier: Apache-2.0
# An application with a gate as its sidecar, for Kubernetes 1.29 or later. Set both images, and run:
#
#   kubectl create secret generic hastate-gate --from-file=prod/app-gate
#   kubectl create secret generic hastate-key --from-literal=key="$(cat prod/client-key)"
#   kubectl apply -f kubernetes.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  selector:
    matchLabels: {app: app}
  template:
    metadata:
      labels: {app: app}
    spec:
      terminationGracePeriodSeconds: 600 # for running responses
      initContainers:
        - name: gate
          image: localhost/hastate:dev
          restartPolicy: Always # a sidecar: it starts before the application, and stops after it
          args: [gate, /etc/hanode-gate]
          volumeMounts:
            - {name: gate, mountPath: /etc/hanode-gate, readOnly: true}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
          securityContext:
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      containers:
        - name: app
          image: localhost/your-application:dev
          env:
            - {name: OPENAI_BASE_URL, value: "http://127.0.0.1:7080/v1"}
            - name: OPENAI_API_KEY
              valueFrom:
                secretKeyRef: {name: hastate-key, key: key}
      volumes:
        - name: gate
          secret: {secretName: hastate-gate} # a renewed certificate takes effect without a restart
