"""Types of resources, one module for each service that has them."""
