apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringstack.name" . }}
  labels: {{- include "ringstack.labels" . | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "ringstack.labels" . | nindent 4 }}
  ports:
    - {name: s3, port: 8080}
    - {name: api, port: 5000}
