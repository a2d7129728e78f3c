rows:
  managed-guests:
    - POST /ports/<port>/report: {boot_id: "1", applied_generation: 0, failed_generation: 0, error: "", observed: {}}
