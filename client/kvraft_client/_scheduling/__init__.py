"""The parts of the APScheduler and Celery integrations."""
