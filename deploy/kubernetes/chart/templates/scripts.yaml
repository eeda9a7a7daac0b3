apiVersion: v1
kind: ConfigMap
metadata: {{- include "tallystick.metadata" (dict "root" . "name" "scripts") | nindent 2 }}
data: {{- (.Files.Glob "scripts/*.sh").AsConfig | nindent 2 }}
