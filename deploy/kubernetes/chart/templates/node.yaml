{{- if ne .Values.node.role "none" }}
{{- $node := dict "root" . "name" "node" "values" .Values.node }}
{{- $group := ternary "observer" "node" (eq .Values.node.role "observer") }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "tallystick.metadata" $node | nindent 2 }}
spec:
  serviceName: {{ .Values.name }}-node
  replicas: {{ .Values.node.replicas }}
  podManagementPolicy: Parallel  # or an upgrade would wait for a node that is not ready
  selector: {{- include "tallystick.selector" $node | nindent 4 }}
  {{- /* The node does not respond while it waits for an operator or downloads a snapshot. */}}
  {{- $pod := dict "script" "run-node.sh" "args" (list $group) "readinessPath" "/readyz" "startupSeconds" 86400 }}
  template: {{- include "tallystick.pod" (merge $pod $node) | nindent 4 }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    - metadata:
        name: state
        labels: {velero.io/exclude-from-backup: "true"}  # a restored double-sign guard is outdated
      spec:
        accessModes: [{{ .Values.node.storage.accessMode }}]
        {{- with .Values.node.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.node.storage.size }}}
{{- end }}
