rows:
  messaging:
    - PUT /v2/quotas/<project>: {quotas: {queues: 0}}
    - DELETE /v2/quotas/<project>:
