{{- range $name := include "tallystick.servers" . | splitList " " }}
{{- $values := get $.Values $name }}
{{- $server := dict "root" $ "name" $name "values" $values }}
{{- $exposure := $values.service | default dict }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tallystick.metadata" $server | nindent 2 }}
  annotations: {{ $exposure.annotations | default dict | toJson }}
spec:
  {{- with omit $exposure "annotations" }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- if eq $name "node" }}
  publishNotReadyAddresses: true  # a validator is ready only after its peers have reached it
  {{- end }}
  selector: {{- include "tallystick.labels" $server | nindent 4 }}
  ports:
    {{- range $port, $number := $values.ports }}
    - {name: {{ $port }}, port: {{ int $number }}, targetPort: {{ $port }}}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "tallystick.metadata" $server | nindent 2 }}
spec:
  maxUnavailable: {{ $values.maxUnavailable }}
  unhealthyPodEvictionPolicy: {{ ternary "IfHealthyBudget" "AlwaysAllow" (eq $name "node") }}
  selector: {{- include "tallystick.selector" $server | nindent 4 }}
{{- end }}
