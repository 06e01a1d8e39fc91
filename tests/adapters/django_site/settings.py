"""A site of Django Channels. Only this setting says which layer carries its messages."""

import os

CHANNEL_LAYERS = {
    "default": {
        "BACKEND": "discoagent.adapters.channels.ChannelLayer",
        "CONFIG": {"prefix": os.environ["PREFIX"], "expiry": float(os.environ.get("EXPIRY", "60"))},
    }
}
INSTALLED_APPS = ["channels"]
ASGI_APPLICATION = "tests.adapters.django_site.asgi.application"
