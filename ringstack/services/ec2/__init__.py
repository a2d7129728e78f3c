"""Amazon's EC2 API, as a translation onto the compute, network, image and volume services."""
