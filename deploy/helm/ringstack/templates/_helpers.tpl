{{- define "ringstack.name" -}}
{{ contains "ringstack" .Release.Name | ternary .Release.Name (print .Release.Name "-ringstack") | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "ringstack.labels" -}}
app.kubernetes.io/name: ringstack
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}
