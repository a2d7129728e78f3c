resources:
  secret: {service: key-manager, path: /v1/secrets, body: {name: x}, name: secret_ref}
  secret_container: {service: key-manager, path: /v1/containers, body: {type: generic}, name: container_ref}
rows:
  key-manager:
    - POST /v1/secrets: {name: x}
    - PUT /v1/secrets/<secret>: payload
    - DELETE /v1/secrets/<secret>:
    - PUT /v1/secrets/<secret>/acl: {read: {project-access: false}}
    - PATCH /v1/secrets/<secret>/acl: {read: {project-access: false}}
    - DELETE /v1/secrets/<secret>/acl:
    - PUT /v1/secrets/<secret>/metadata: {metadata: {a: b}}
    - POST /v1/secrets/<secret>/metadata: {key: a, value: b}
    - PUT /v1/secrets/<secret>/metadata/a: {key: a, value: b}
    - DELETE /v1/secrets/<secret>/metadata/a:
    - POST /v1/containers: {type: generic, secret_refs: [{name: x, secret_ref: <secret>}]}
    - DELETE /v1/containers/<secret_container>:
    - PUT /v1/containers/<secret_container>/acl: {read: {project-access: false}}
    - PATCH /v1/containers/<secret_container>/acl: {read: {project-access: false}}
    - DELETE /v1/containers/<secret_container>/acl:
allowed:
  # These callers create the secret in their own project.
  key-manager POST /v1/secrets: other, manager
