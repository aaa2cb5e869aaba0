"""The parts of the transport in `lockgate.celery`."""
