image:
  # Ringstack has no published image. Push the one that you built, and name it here.
  repository: localhost/ringstack
  tag: "" # The default is the chart's appVersion.
  pullPolicy: IfNotPresent
  pullSecrets: []

# `storage` runs S3, Swift and the console. An empty value runs all APIs, but no servers.
profile: storage

# For bucket notifications, use [up, --with, messaging].
args: [up]

# The name of a Secret whose keys are variables, such as RINGSTACK_ADMIN_ACCESS_KEY,
# RINGSTACK_ADMIN_SECRET_KEY, RINGSTACK_ADMIN_PASSWORD and RINGSTACK_INITIAL.
# Without it, the first start generates random credentials.
existingSecret: ""

# Entries of the form NAME[:versioned][:public].
buckets: []

# Further settings as variables, such as RINGSTACK_PUBLIC_OBJECT_URL.
env: {}

service:
  type: ClusterIP

# `helm uninstall` keeps the volume.
persistence:
  size: 20Gi
  storageClass: ""

resources:
  requests:
    cpu: 100m
    memory: 384Mi

podSecurityContext:
  runAsNonRoot: true
  fsGroup: 10001
  # Otherwise each start would make the secrets readable by the group, which Ringstack rejects.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

nodeSelector: {}
tolerations: []
