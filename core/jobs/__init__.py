"""Background jobs that outlive their request: the job queue and its worker."""
