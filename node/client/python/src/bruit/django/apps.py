"""The entry for `INSTALLED_APPS`, by which Django finds the command."""

from django.apps import AppConfig


class BruitConfig(AppConfig):
    name = "bruit.django"
    label = "bruit"
