{{/* A pod template. Takes root, component, its values, and the config whose change restarts it. */}}
{{- define "oncegate.pod" -}}
{{- $all := .root.Values }}
{{- $isNode := eq .component "node" }}
{{- $backup := and $isNode $all.backup | default dict }}
{{- $selector := include "oncegate.selector" (list .root .component) }}
{{- $preStop := dig "preStopSeconds" 5 .values | int }}
{{- $scheme := and $all.tls.secretName $all.tls.api | empty | ternary "HTTP" "HTTPS" -}}
metadata:
  labels:
    {{- $selector | nindent 4 }}
  annotations:
    {{- merge (dict "checksum/config" (sha256sum .config)) $all.podAnnotations | toYaml | nindent 4 }}
spec:
  {{- if $backup.url }}
  serviceAccountName: {{ include "oncegate.name" .root }}-node
  {{- end }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ $isNode | ternary 25 (add 19 $all.gateways.finishWithinSeconds) | add $preStop }}
  {{- include "oncegate.podSettings" . | nindent 2 }}
  topologySpreadConstraints:
    {{- range $key, $action := dict "topology.kubernetes.io/zone" .values.zoneSpread "kubernetes.io/hostname" "ScheduleAnyway" }}
    - topologyKey: {{ $key }}
      maxSkew: 1
      whenUnsatisfiable: {{ $action }}
      labelSelector:
        matchLabels:
          {{- $selector | nindent 10 }}
    {{- end }}
  containers:
    - name: oncegate
      {{- include "oncegate.containerSettings" . | nindent 6 }}
      {{- if $isNode }}
      args:
        - serve
        - --idle-when-removed
        - --config=/etc/oncegate/$(POD_NAME).toml
        {{- if $all.policy }}
        - --policy=/etc/oncegate/policy.toml
        {{- end }}
      {{- else }}
      args: [gateway, --config=/etc/oncegate/gateway.toml]
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: { fieldPath: metadata.name }
        {{- if $isNode }}
        - { name: ONCEGATE_FIRST_POLICY_ONLY, value: "true" }
        {{- with $all.nodes.holdFeatureVersion }}
        - { name: ONCEGATE_HOLD_FEATURE_VERSION, value: {{ quote . }} }
        {{- end }}
        {{- else }}
        - { name: STATE_DIRECTORY, value: /var/lib/oncegate }
        {{- end }}
        {{- range $all.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      {{- with $backup.credentialsSecret }}
      envFrom:
        - secretRef: { name: {{ quote . }} }
      {{- end }}
      ports:
        - { name: api, containerPort: 7201 }
        {{- if $isNode }}
        - { name: peer, containerPort: 7101 }
        {{- else }}
        - { name: gateway, containerPort: 8080 }
        {{- end }}
      # A node responds only after it has recovered or migrated its data.
      startupProbe:
        httpGet: { path: /healthz, port: api, scheme: {{ $scheme }} }
        periodSeconds: 2
        failureThreshold: 900
      livenessProbe:
        httpGet: { path: /healthz, port: api, scheme: {{ $scheme }} }
        timeoutSeconds: 5
        failureThreshold: 6
      # Fails only while another pod would serve better, as for a node that is still catching up.
      readinessProbe:
        httpGet: { path: /readyz/traffic, port: api, scheme: {{ $scheme }} }
        periodSeconds: 3
        timeoutSeconds: 3
      lifecycle:
        # Keep serving until Services and load balancers have stopped routing to this pod.
        preStop:
          exec: { command: [sleep, {{ quote $preStop }}] }
      volumeMounts:
        {{- include "oncegate.volumeMounts" $all | nindent 8 }}
        {{- if $isNode }}
        - { name: data, mountPath: /var/lib/oncegate }
        {{- else }}
        - { name: last-policy, mountPath: /var/lib/oncegate }
        {{- end }}
  volumes:
    {{- include "oncegate.volumes" (list .root "config") | nindent 4 }}
    {{- if not $isNode }}
    - { name: last-policy, emptyDir: {} }
    {{- end }}
{{- end }}

{{/* Takes root and a component's values, as does the next. */}}
{{- define "oncegate.podSettings" -}}
imagePullSecrets: {{ toJson .root.Values.image.pullSecrets }}
nodeSelector: {{ toJson .values.nodeSelector }}
tolerations: {{ toJson .values.tolerations }}
securityContext:
  runAsNonRoot: true
  {{- if not .root.Values.platformAssignsUser }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
  {{- with .root.Values.sysctls }}
  sysctls:
    {{- range $name, $value := . }}
    - { name: {{ toJson $name }}, value: {{ toJson $value }} }
    {{- end }}
  {{- end }}
{{- end }}

{{- define "oncegate.containerSettings" -}}
{{- $image := .root.Values.image -}}
image: {{ include "oncegate.image" .root }}
imagePullPolicy: {{ $image.pullPolicy }}
resources: {{ toJson .values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "oncegate.image" -}}
"{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
{{- end }}

{{/* Takes the values. */}}
{{- define "oncegate.volumeMounts" -}}
- { name: config, mountPath: /etc/oncegate, readOnly: true }
- { name: secret, mountPath: /run/oncegate/secret, readOnly: true }
{{- if .tls.secretName }}
- { name: tls, mountPath: /run/oncegate/tls, readOnly: true }
{{- end }}
{{- range .extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* Takes a list of the root context and the component of a ConfigMap. */}}
{{- define "oncegate.volumes" -}}
{{- $all := (first .).Values -}}
- name: config
  configMap: { name: {{ include "oncegate.name" (first .) }}-{{ last . }} }
- name: secret
  secret: { secretName: {{ quote $all.secret.name }}, defaultMode: 0440 }
{{- with $all.tls.secretName }}
- name: tls
  secret: { secretName: {{ quote . }}, defaultMode: 0440 }
{{- end }}
{{- range $all.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}
