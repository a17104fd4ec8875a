{{- if .Values.report.enabled }}
{{- $report := .Values.report }}
apiVersion: v1
kind: ServiceAccount
metadata:
  # The reporter's CI identity names this account.
  name: roadstead-reporter
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "agent.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "agent.globalName" . }}-reporter
  labels: {{- include "agent.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes, pods, replicationcontrollers], verbs: [list]}
  - {apiGroups: [apps], resources: [controllerrevisions, daemonsets, deployments, replicasets, statefulsets], verbs: [list]}
  - {apiGroups: [batch], resources: [cronjobs, jobs], verbs: [list]}
  {{- range $report.extraResources }}
  - {apiGroups: [{{ dir (dir .) | trimSuffix "." | quote }}], resources: [{{ base . | quote }}], verbs: [list]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "agent.globalName" . }}-reporter
  labels: {{- include "agent.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ include "agent.globalName" . }}-reporter}
subjects:
  - {kind: ServiceAccount, name: roadstead-reporter, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: roadstead-report
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "agent.labels" . | nindent 4 }}
spec:
  schedule: {{ $report.schedule | quote }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      # A Pod that hangs or never starts must not block the next reports.
      activeDeadlineSeconds: 900
      backoffLimit: 2
      template:
        metadata:
          labels: {{- include "agent.labels" . | nindent 12 }}
        spec:
          serviceAccountName: roadstead-reporter
          restartPolicy: Never
          {{- if $report.hostNetwork }}
          hostNetwork: true
          {{- end }}
          imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
          nodeSelector: {kubernetes.io/os: linux}
          securityContext: {runAsNonRoot: true, runAsUser: 65532}
          containers:
            - {{ include "agent.container" . | indent 14 | trim }}
              args:
                - in-use
                - report
                - {{ .Values.clusterName | quote }}
                - {{ print "--overdue-after=" $report.overdueAfter | quote }}
                {{- with $report.warmRegions }}
                - {{ print "--warm=" (join "," .) | quote }}
                {{- end }}
                {{- include "agent.connection" . | nindent 16 }}
                {{- if not $report.tokenSecret }}
                - --oidc-token-file=/etc/roadstead/login/token
                {{- end }}
              env:
                {{- with $report.tokenSecret }}
                - {name: ROADSTEAD_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: token}}}
                {{- end }}
                {{- with $report.extraResources }}
                - {name: ROADSTEAD_REPORT_RESOURCES, value: {{ join "," . | quote }}}
                {{- end }}
                {{- with $report.grace }}
                - {name: ROADSTEAD_REPORT_GRACE, value: {{ quote . }}}
                {{- end }}
                - {name: ROADSTEAD_SHARED_HOSTS, value: {{ join "," .Values.hosts | lower | quote }}}
                {{- $nodes := .Values.nodes }}
                {{- $failsOver := or $nodes.externalFailover (and $nodes.enabled $nodes.hostsDir (not $nodes.remove)) }}
                - {name: ROADSTEAD_NODE_FAILOVER, value: {{ not (empty $failsOver) | quote }}}
                {{- if $nodes.externalFailover }}
                - {name: CHART_EXTERNAL_FAILOVER, value: "true"}
                {{- end }}
                {{- if $report.hostNetwork }}
                - {name: ROADSTEAD_NODE_NETWORK, value: "true"}
                {{- end }}
                {{- with $nodes.mirrors }}
                - {name: ROADSTEAD_NODE_MIRRORS, value: {{ join "," . | quote }}}
                {{- end }}
                {{- with (.Values.pullSecrets).namespaces }}
                - {name: ROADSTEAD_PULL_SECRETS, value: {{ join "," . | quote }}}
                {{- end }}
              resources: {{ toJson $report.resources }}
              volumeMounts:
                - {name: login, mountPath: /etc/roadstead/login, readOnly: true}
                {{- if .Values.caConfigMap }}
                - {name: ca, mountPath: /etc/roadstead/ca, readOnly: true}
                {{- end }}
          volumes:
            - name: login
              projected:
                sources:
                  - serviceAccountToken: {path: token, audience: {{ first .Values.hosts | lower | quote }}, expirationSeconds: 900}
            {{- with .Values.caConfigMap }}
            - {name: ca, configMap: {name: {{ quote . }}}}
            {{- end }}
{{- end }}
