{{- if not (has (len .Values.regions) (list 1 3 5)) }}
{{- fail "regions must have one, three or five entries: one per initial member" }}
{{- end }}
{{- if and .Release.IsInstall (lt (int .Values.nodes.replicas) (len .Values.regions)) }}
{{- fail "nodes.replicas must be at least the number of regions: every initial member must start" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "oncegate.metadata" (list . "config") | nindent 2 }}
data:
  {{- /* One file per pod, so that giving one a new ID restarts no other. */}}
  {{- range until (int .Values.nodes.replicas) }}
  {{ include "oncegate.name" $ }}-node-{{ . }}.toml: |
    {{- include "oncegate.nodeConfig" (list $ (get $.Values.nodes.ids (toString .))) | trim | nindent 4 }}
  {{- end }}
  gateway.toml: |
    {{- include "oncegate.gatewayConfig" . | trim | nindent 4 }}
  {{- with .Values.policy }}
  policy.toml: {{ quote . }}
  {{- end }}
