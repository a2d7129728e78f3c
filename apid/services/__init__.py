"""Construction of each control-plane service inside the API process."""
