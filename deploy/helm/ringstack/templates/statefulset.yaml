apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ringstack.name" . }}
  labels: {{- include "ringstack.labels" . | nindent 4 }}
spec:
  # A second replica would be a separate cloud with other data.
  replicas: 1
  serviceName: {{ include "ringstack.name" . }}
  selector:
    matchLabels: {{- include "ringstack.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ringstack.labels" . | nindent 8 }}
    spec:
      # Kubernetes would define variables whose names collide with Ringstack's settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      containers:
        - name: ringstack
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: {{ toJson .Values.args }}
          env:
            - {name: RINGSTACK_PROFILE, value: {{ quote .Values.profile }}}
            {{- with .Values.buckets }}
            - {name: RINGSTACK_BUCKETS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- range $name, $value := .Values.env }}
            - {name: {{ quote $name }}, value: {{ quote $value }}}
            {{- end }}
          {{- with .Values.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: s3, containerPort: 8080}
            - {name: api, containerPort: 5000}
          # There is no liveness probe, because the supervisor restarts a daemon that hangs.
          readinessProbe:
            exec: {command: [ringstack, health]}
            timeoutSeconds: 10
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringstack}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
