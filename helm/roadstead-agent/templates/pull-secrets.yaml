{{- if (.Values.pullSecrets).namespaces }}
{{- $labels := include "agent.labels" . | fromYaml }}
{{- $own := dict "name" "roadstead-refresher" "namespace" .Release.Namespace "labels" $labels }}
{{- $policy := dict "name" (print (include "agent.globalName" .) "-refresher") "labels" $labels }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $own }}
{{- range .Values.pullSecrets.namespaces }}
{{- $metadata := toJson (dict "name" "roadstead-pull" "namespace" . "labels" $labels) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  - {apiGroups: [""], resources: [serviceaccounts/token], resourceNames: [roadstead-pull], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [roadstead-pull], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: roadstead-pull}
subjects: [{kind: ServiceAccount, name: roadstead-refresher, namespace: {{ quote $.Release.Namespace }}}]
{{- if $.Values.report.enabled }}
{{- $check := toJson (dict "name" "roadstead-pull-check" "namespace" . "labels" $labels) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $check }}
rules: [{apiGroups: [""], resources: [secrets], resourceNames: [roadstead-pull], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $check }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: roadstead-pull-check}
subjects: [{kind: ServiceAccount, name: roadstead-reporter, namespace: {{ quote $.Release.Namespace }}}]
{{- end }}
{{- end }}
---
# RBAC cannot restrict a Secret's type, and Kubernetes fills one type with the token of any service account.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{ toJson $policy }}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets], resourceNames: [roadstead-pull]}]
  validations: [{expression: "object.type == 'kubernetes.io/dockerconfigjson'"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{ toJson $policy }}
spec: {policyName: {{ quote $policy.name }}, validationActions: [Deny]}
{{- $pod := include "agent.refresher" . }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{ toJson $own }}
spec:
  schedule: "*/15 * * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      activeDeadlineSeconds: 600
      backoffLimit: 2
      template: {{- $pod | nindent 8 }}
---
# Creates the secrets at once. A Job's Pod template is immutable, so the name includes a hash of the template.
apiVersion: batch/v1
kind: Job
metadata: {{ toJson (set $own "name" (print "roadstead-refresher-" (sha256sum $pod | trunc 8))) }}
spec:
  template: {{- $pod | nindent 4 }}
{{- end }}

{{- define "agent.refresher" -}}
metadata:
  labels: {{- include "agent.labels" . | nindent 4 }}
spec:
  serviceAccountName: roadstead-refresher
  restartPolicy: Never
  imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
  nodeSelector: {kubernetes.io/os: linux}
  securityContext: {runAsNonRoot: true, runAsUser: 65532}
  containers:
    - {{ include "agent.container" . | indent 6 | trim }}
      args:
        - credential-provider
        - refresh
        - {{ print "--namespace=" (join "," .Values.pullSecrets.namespaces) | quote }}
        {{- range .Values.hosts }}
        - {{ print "--host=" . | quote }}
        {{- end }}
        {{- include "agent.connection" . | nindent 8 }}
      resources: {{ toJson (.Values.pullSecrets.resources | default dict) }}
  {{- with .Values.caConfigMap }}
      volumeMounts: [{name: ca, mountPath: /etc/roadstead/ca, readOnly: true}]
  volumes: [{name: ca, configMap: {name: {{ quote . }}}}]
  {{- end }}
{{- end }}
