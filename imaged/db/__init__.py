"""Database access for images and their visibility."""
