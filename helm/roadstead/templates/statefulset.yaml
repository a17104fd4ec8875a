{{- include "roadstead.prepare" . }}
{{- $full := include "roadstead.fullname" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $full | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "roadstead.labels" . | nindent 4 }}
  annotations: {checksum/network: {{ include "roadstead.networkRevision" . | quote }}}
spec:
  serviceName: {{ include "roadstead.members" . | quote }}
  replicas: {{ .Values.replicas }}
  {{- if eq (include "roadstead.podManagementPolicy" .) "Parallel" }}
  # A Pod that cannot start must not keep the region's other Pods from being created.
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels: {{- include "roadstead.selector" . | nindent 6 }}
  template:
    {{- include "roadstead.pod" (merge (dict "checksums" (dict "checksum/pod" (include "roadstead.podRevision" .))) .) }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    {{- range $name := list "meta" "blobs" }}
    {{- $volume := index $.Values.persistence $name }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: {{ $name }}
        # Claim templates are immutable, so these labels must not include a version.
        labels: {{- include "roadstead.selector" $ | nindent 10 }}
      spec:
        accessModes: {{- toYaml $volume.accessModes | nindent 10 }}
        {{- if not (kindIs "invalid" $volume.storageClass) }}
        storageClassName: {{ $volume.storageClass | quote }}
        {{- end }}
        resources: {requests: {storage: {{ $volume.size }}}}
    {{- end }}
  {{- end }}

{{- define "roadstead.podRevision" }}{{ include "roadstead.pod" . | fromYaml | toJson | sha256sum }}{{ end }}

{{- define "roadstead.pod" }}
{{- $full := include "roadstead.fullname" . }}
{{- $peerSecret := include "roadstead.peerSecret" . }}
{{- $joinSecret := include "roadstead.joinSecret" . }}
{{- $supplied := dict "join-secret" (list (include "roadstead.sharedSecret" .) "join-secret") "admin-token" (list .Values.cluster.adminTokenSecret "token") "secrets-key" (list .Values.cluster.keyFileSecret "secrets-key") }}
{{- $recovery := .Values.recovery.enabled }}
{{- /* A restore reads the backups, as the backup job does. */}}
{{- $backupLabels := ternary (merge dict (.Values.backup.podLabels | default dict) (.Values.jobs.podLabels | default dict)) dict (eq true ($recovery | default false)) }}
{{- $trust := include "roadstead.trust" . | fromYaml }}
    metadata:
      labels: {{- include "roadstead.strings" (list .Values.podLabels $backupLabels (include "roadstead.selector" . | fromYaml)) | nindent 8 }}
      {{- /* All regions share the list, so a change of it must not restart them. Only a waiting node needs it, and rereads it. */}}
      {{- $config := regexReplaceAll "(?m)^regions = .*$" (include "roadstead.config" .) "# regions" | trim }}
      {{- $own := dict "checksum/config" (sha256sum $config) "roadstead/config" $config }}
      {{- /* A cloud identity takes effect at the next start, which must be in a turn. */}}
      {{- if and .Values.serviceAccount.annotations (or .Values.cluster.adminTokenSecret (eq (toString .Values.restarts.takeTurns) "true")) }}
      {{- $_ := set $own "checksum/identity" (toJson .Values.serviceAccount.annotations | sha256sum) }}
      {{- end }}
      annotations: {{- include "roadstead.strings" (list $own .Values.podAnnotations .checksums) | nindent 8 }}
    spec:
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      serviceAccountName: {{ include (ternary "roadstead.jobServiceAccountName" "roadstead.serviceAccountName" (eq true ($recovery | default false))) . | quote }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext: {{- include "roadstead.podSecurityContext" . | nindent 8 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.dnsConfig }}
      dnsConfig: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- include "roadstead.strings" (list .) | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- else }}
      {{- if gt (int .Values.replicas) 1 }}
      # Spread the Pods across machines where possible.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "roadstead.selector" . | nindent 20 }}
      {{- end }}
      {{- end }}
      {{- $spread := .Values.topologySpreadConstraints }}
      {{- if and (not $spread) (gt (int .Values.replicas) 1) }}
      {{- $spread = list (dict "maxSkew" 1 "topologyKey" "topology.kubernetes.io/zone" "whenUnsatisfiable" "ScheduleAnyway") }}
      {{- end }}
      {{- with $spread }}
      topologySpreadConstraints:
        {{- range . }}
        {{- $own := dict "labelSelector" (dict "matchLabels" (include "roadstead.selector" $ | fromYaml)) }}
        - {{ toJson (ternary . (merge $own .) (hasKey . "labelSelector")) }}
        {{- end }}
      {{- end }}
      {{- if $recovery }}
      # The Roadstead image has no shell, and `kubectl cp` needs tar.
      initContainers:
        - name: tools
          image: {{ .Values.recovery.toolsImage | quote }}
          command:
            - /bin/busybox
            - sh
            - -ec
            - /bin/busybox cp -f /bin/busybox /tools/ && /tools/busybox --install -s /tools
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: tools, mountPath: /tools}
      {{- end }}
      containers:
        - name: roadstead
          image: {{ include "roadstead.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if $recovery }}
          command: [/tools/sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          args: [serve, --config, /etc/roadstead/config/roadstead.toml]
          {{- end }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          {{- $env := list (include "roadstead.nodeEnv" . | fromYamlArray) $trust.env .Values.extraEnv }}
          {{- if $recovery }}
          {{- $env = concat $env (list .Values.backup.extraEnv (list (dict "name" "PATH" "value" "/usr/local/bin:/tools"))) }}
          {{- if .Values.cluster.keyFileSecret }}
          {{- $env = append $env (list (dict "name" "ROADSTEAD_SECRETS__KEY_FILE" "value" "/etc/roadstead/secrets-key/secrets-key")) }}
          {{- end }}
          {{- end }}
          {{- with include "roadstead.env" $env | fromYamlArray }}
          env: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- if not $recovery }}
          ports:
            - {name: registry, containerPort: 5000}
            - {name: peer, containerPort: 5010}
            - {name: ops, containerPort: 5020}
          # No probe depends on other nodes, so a partitioned region keeps serving pulls.
          startupProbe:
            httpGet: {path: /startupz, port: ops}
            periodSeconds: 5
            failureThreshold: 360
          livenessProbe:
            httpGet: {path: /livez, port: ops}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: ops}
            periodSeconds: 5
            timeoutSeconds: 3
          {{- if ge (int .Values.terminationGracePeriodSeconds) 5 }}
          lifecycle:
            # Keep serving until the Pod has been removed from Service endpoints.
            preStop: {sleep: {seconds: 5}}
          {{- end }}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/roadstead/config, readOnly: true}
            - {name: meta, mountPath: /var/lib/roadstead}
            - {name: blobs, mountPath: /var/lib/roadstead/blobs}
            {{- if $peerSecret }}
            - {name: peer-tls, mountPath: /etc/roadstead/peer-tls, readOnly: true}
            {{- end }}
            {{- if .Values.registry.tlsSecret }}
            - {name: registry-tls, mountPath: /etc/roadstead/registry-tls, readOnly: true}
            {{- end }}
            {{- if $joinSecret }}
            - {name: join, mountPath: /etc/roadstead/join, readOnly: true}
            {{- end }}
            {{- range $name, $source := $supplied }}{{ if first $source }}
            - {name: {{ $name }}, mountPath: /etc/roadstead/{{ $name }}, readOnly: true}
            {{- end }}{{ end }}
            {{- if $recovery }}
            - {name: tools, mountPath: /tools, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.recovery.backupClaim }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
            {{- end }}
            {{- with concat ($trust.mounts | default list) (.Values.extraVolumeMounts | default list) }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $full | quote }}}
        {{- if $peerSecret }}
        - name: peer-tls
          secret: {secretName: {{ $peerSecret | quote }}, defaultMode: 0440}
        {{- end }}
        {{- if .Values.registry.tlsSecret }}
        - name: registry-tls
          secret: {secretName: {{ .Values.registry.tlsSecret | quote }}, defaultMode: 0440}
        {{- end }}
        {{- if $joinSecret }}
        # Optional, because a token for standbys is created after Pod 0 starts, and a region's token can be deleted later.
        - name: join
          secret: {secretName: {{ $joinSecret | quote }}, defaultMode: 0440, optional: true}
        {{- end }}
        {{- range $name, $source := $supplied }}{{ if first $source }}
        # Optional, because the node checks for itself whether it needs the file, and a recovery must work without it.
        - name: {{ $name }}
          secret: {secretName: {{ first $source | quote }}, items: [{key: {{ last $source }}, path: {{ last $source }}}], defaultMode: 0440, optional: true}
        {{- end }}{{ end }}
        {{- if not .Values.persistence.enabled }}
        - {name: meta, emptyDir: {}}
        - {name: blobs, emptyDir: {}}
        {{- end }}
        {{- if $recovery }}
        - {name: tools, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.recovery.backupClaim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ . | quote }}}
        {{- end }}
        {{- end }}
        {{- with concat ($trust.volumes | default list) (.Values.extraVolumes | default list) }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}

{{- define "roadstead.nodeEnv" -}}
{{- $cluster := .Values.cluster }}
{{- /* The Pod keeps its own settings if Kubernetes accepts a new ConfigMap but rejects the StatefulSet. */}}
- name: CHART_CONFIG
  valueFrom: {fieldRef: {fieldPath: "metadata.annotations['roadstead/config']"}}
- name: CHART_POD_REVISION
  valueFrom: {fieldRef: {fieldPath: "metadata.annotations['checksum/pod']"}}
- {name: CHART_ROLLOUT_FILE, value: /etc/roadstead/config/rollout.json}
{{- if gt (int .Values.replicas) 1 }}
- name: POD_INDEX
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
- {name: ROADSTEAD_PEER__ADVERTISE, value: {{ include "roadstead.advertised" . | quote }}}
{{- if not $cluster.regions }}
{{- /* As with one node, a first region that lists other regions must not create a second cluster. */}}
- {name: ROADSTEAD_FIRST_NODE, value: {{ if and $cluster.bootstrap (or $cluster.forceNew (not $cluster.join)) }}bootstrap{{ else }}{{ $cluster.role }}{{ end }}}
{{- end }}
{{- end }}
{{- with $cluster.adminPasswordSecret }}
- name: ROADSTEAD_ADMIN_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: password, optional: true}}
{{- end }}
{{- end }}
