resources:
  note: {service: journal, path: /v1/notes, body: {note: {text: x}}, ready: /v1/notes/<note>}
rows:
  journal:
    - POST /v1/notes: {note: {text: x}}
    - DELETE /v1/notes/<note>:
    - PUT /v1/quotas/<project>: {quota: {notes: 0}}
    - DELETE /v1/quotas/<project>:
allowed:
  # These callers create the note in their own project.
  journal POST /v1/notes: other, manager
