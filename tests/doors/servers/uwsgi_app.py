"""The application of `worker_app` for uWSGI. It registers last, right before the forks."""

import uwsgi

from tests.doors.servers.worker_app import post_worker_init, reported, wsgi

if uwsgi.worker_id():  # with --lazy-apps
    application = reported()
else:
    uwsgi.post_fork_hook = post_worker_init
    application = wsgi()
