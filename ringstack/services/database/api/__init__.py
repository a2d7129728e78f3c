"""The routes, request bodies and views of the Database API."""
