"""Pages for servers, images and stacks."""
