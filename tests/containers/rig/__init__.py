"""Docker engines, images and clients for the container tests."""
