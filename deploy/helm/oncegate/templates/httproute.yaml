{{- with .Values.httpRoute }}
{{- if .parentRefs }}
{{- if not (int $.Values.gateways.replicas) }}
{{- fail "httpRoute needs gateways: raise gateways.replicas, or remove httpRoute.parentRefs" }}
{{- end }}
{{- $service := printf "%s-gateway" (include "oncegate.name" $) }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "oncegate.metadata" (list $ "gateway") | nindent 2 }}
spec:
  parentRefs: {{ toJson .parentRefs }}
  {{- with .hostnames }}
  hostnames: {{ toJson . }}
  {{- end }}
  rules:
    {{- if and (int .retry.attempts) .retry.pathPrefixes }}
    # Only a protected request may be resent.
    - matches:
        {{- range $prefix := .retry.pathPrefixes }}
        {{- range list "POST" "PATCH" }}
        - path: { type: PathPrefix, value: {{ quote $prefix }} }
          method: {{ . }}
          headers: [{ type: RegularExpression, name: Idempotency-Key, value: ".+" }]
        {{- end }}
        {{- end }}
      retry: { attempts: {{ int .retry.attempts }}, backoff: 100ms }
      timeouts: { request: {{ quote .timeout }} }
      backendRefs: [{ name: {{ $service }}, port: 8080 }]
    {{- end }}
    - timeouts: { request: {{ quote .timeout }} }
      backendRefs: [{ name: {{ $service }}, port: 8080 }]
{{- if and $.Values.tls.secretName $.Values.tls.gateway }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata:
  {{- include "oncegate.metadata" (list $ "gateway") | nindent 2 }}
spec:
  targetRefs: [{ group: "", kind: Service, name: {{ $service }} }]
  validation:
    hostname: {{ $service }}.{{ $.Release.Namespace }}.svc
    caCertificateRefs:
      - group: ""
        kind: ConfigMap
        name: {{ required "httpRoute.caConfigMap is required unless tls.gateway is false" .caConfigMap | quote }}
{{- end }}
{{- end }}
{{- end }}
