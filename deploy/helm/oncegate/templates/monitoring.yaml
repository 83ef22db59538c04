{{- $monitoring := .Values.monitoring | default dict }}
{{- $metadata := include "oncegate.metadata" (list . "metrics") | fromYaml }}
{{- $_ := merge $metadata.labels ($monitoring.labels | default dict) }}
{{- if $monitoring.serviceMonitor }}
# One Service for nodes and gateways gives them the one job that the rules expect.
apiVersion: v1
kind: Service
metadata:
  {{- include "oncegate.metadata" (list . "metrics") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- omit (include "oncegate.selector" (list . "metrics") | fromYaml) "app.kubernetes.io/component" | toYaml | nindent 4 }}
  ports:
    - { name: api, port: 7201, targetPort: api }
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "oncegate.selector" (list . "metrics") | nindent 6 }}
  endpoints:
    - port: api
      # A pod's address changes when it restarts, and its name does not.
      relabelings: [{ action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }]
      {{- if and .Values.tls.secretName .Values.tls.api }}
      scheme: https
      tlsConfig:
        serverName: {{ include "oncegate.name" . }}-api.{{ .Release.Namespace }}.svc
        ca:
          secret: { name: {{ quote .Values.tls.secretName }}, key: ca.crt }
      {{- end }}
{{- end }}
{{- if $monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  {{- $runbook := "docs/operations/runbook.md" }}
  {{- $rules := .Files.Get "alerts.yml" | required "the chart lacks alerts.yml" }}
  {{- $rules | replace $runbook ($monitoring.runbookUrl | default $runbook) | nindent 2 }}
{{- end }}
