"""The framework of the control-plane services: definitions, context and shared state."""
