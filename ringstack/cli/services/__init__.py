"""Commands for individual services: images, volumes, keys and telemetry."""
