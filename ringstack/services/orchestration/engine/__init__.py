"""The engine that reconciles stacks with their definitions."""
