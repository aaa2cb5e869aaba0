{{- if .Values.podDisruptionBudget.rollingUpdates }}
{{- /* These resources are cluster-scoped. A namespace has no dots, so the name is unique. */}}
{{- $name := printf "%s.%s" (include "lockgate.name" .) .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
spec:
  paramKind: { apiVersion: policy/v1, kind: PodDisruptionBudget }
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }
  matchConditions:
    # The second name is used by a controller manager without service account credentials.
    - name: by-the-statefulset-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: of-a-ready-pod
      expression: >-
        !has(oldObject.metadata.deletionTimestamp) && has(oldObject.status.conditions) &&
        oldObject.status.conditions.exists(c, c.type == 'Ready' && c.status == 'True')
  validations:
    - expression: params.status.disruptionsAllowed > 0
      message: another Lockgate pod is not ready; the update continues when it is
{{- range include "lockgate.components" . | fromJsonArray }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ . }}.{{ $name }}
  labels:
    {{- include "lockgate.labels" $ | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  paramRef:
    name: {{ include "lockgate.name" $ }}-{{ . }}
    namespace: {{ $.Release.Namespace | quote }}
    parameterNotFoundAction: Allow
  matchResources:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ $.Release.Namespace | quote }}
    objectSelector:
      matchLabels:
        {{- include "lockgate.selector" $ | nindent 8 }}
        app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}
