"""Internals of the APScheduler and Celery integrations."""
