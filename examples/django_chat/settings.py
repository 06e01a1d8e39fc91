"""The settings of the chat. It has no database, and needs no Redis."""

import os
import secrets
from pathlib import Path

CHANNEL_LAYERS = {
    "default": {
        "BACKEND": "discoagent.adapters.channels.ChannelLayer",
        "CONFIG": {"prefix": "django-chat"},
    }
}

ALLOWED_HOSTS = os.environ.get("ALLOWED_HOSTS", "127.0.0.1,localhost").split(",")
ROOT_URLCONF = "chat"
SECRET_KEY = secrets.token_hex()  # the chat signs nothing; with logins, all hosts need the same key
TEMPLATES = [
    {"BACKEND": "django.template.backends.django.DjangoTemplates", "DIRS": [Path(__file__).parent]}
]
