# `tallystick bank kubernetes` writes the values that are marked "generated". Put your own into a
# second file. See docs/operations/kubernetes.md.

name: ""  # generated; the prefix of every object, which the settings in the Secrets also contain
image: ""  # required, such as registry.example/tallystick:0.7.0
imagePullPolicy: IfNotPresent
imagePullSecrets: []

database:
  engine: postgresql  # pods cannot share SQLite
  passwordSecret: ""  # an existing Secret; not needed if the URL has the password
  passwordKey: password

otel: {}  # OTEL_* and TALLYSTICK_TRACE_* variables for every pod
antiAffinity: preferred  # `required` never puts two instances of a service on one machine
userId: 10001  # the pods' user and group; `auto` on OpenShift. Never change it for an installed node.
drainDelaySeconds: 5

# For every pod: env, volumes, volumeMounts, tolerations, nodeSelector, annotations, labels,
# priorityClassName and serviceAccountName. Each component can add its own under `pod`, and can name
# another existing Secret with `secret`.
pod: {}

node:
  role: none  # generated: validator, observer or none
  ports: {}  # generated
  replicas: 1  # 0 stops it
  maxUnavailable: 1  # 0 makes a drain wait until you delete the pod
  storage:
    size: 100Gi  # about a month at a million payments a day; `helm upgrade` cannot change it
    className: ""
    accessMode: ReadWriteOncePod
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2560Mi}
  service: {type: ClusterIP}  # also annotations, sessionAffinity, loadBalancerClass, loadBalancerSourceRanges, externalTrafficPolicy
  allowFrom: &anywhere  # network policy peers, besides this bank's pods
    - ipBlock: {cidr: 0.0.0.0/0}
    - ipBlock: {cidr: "::/0"}
    - namespaceSelector: {}

books: &service
  ports: {}  # generated
  replicas: 2
  maxUnavailable: 1
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 1Gi}
  service: {type: ClusterIP}
  allowFrom: *anywhere

gateway: *service

fraud:  # it has no authentication, so only Prometheus may reach it
  ports: {}  # generated
  replicas: 2
  maxUnavailable: 1
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}

reserve:  # only for an issuer; like `fraud`, only Prometheus may reach it
  ports: {}  # generated
  replicas: 1  # 0 stops it
  maxUnavailable: 1
  claim: ""  # required: an existing PersistentVolumeClaim, which your RTGS connector also mounts
  storage:  # for the service's database
    size: 5Gi
    className: ""
    accessMode: ReadWriteOncePod
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}

migration:
  resources: &job
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}

backup:
  claim: ""  # an existing PersistentVolumeClaim; required unless `external` is true
  keysClaim: ""  # another one, on other media, for the keys to personal data
  external: false  # true if you back up the books database, its keys and the ledger yourself
  keepDays: 7
  books: {schedule: "0 2 * * *", resources: *job}
  ledger: {schedule: "0 3 * * *", resources: *job}

networkPolicy:
  enabled: true
  egress: []  # if not empty, pods reach only each other, DNS and what these rules allow

monitoring:  # requires the Prometheus Operator
  serviceMonitors: false
  alertRules: false
  labels: {}  # the labels that your Prometheus selects
  allowFrom:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
  network: ""  # generated
  serverNames: {}  # generated; a name in each TLS certificate
