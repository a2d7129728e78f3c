"""Framework for control-plane APIs: routes, faults, schemas, lists and discovery."""
